"""Scenarios in which the library runs a function: once for a period, or while it leads."""

from __future__ import annotations

import queue
import time
from typing import Callable, Dict, List, Tuple

import delay
from scripted import TIMEOUT, Daemon, Message
from stage import QUIET, Stage

REVOKE = {"event": "revoke", "after_ms": 60_000, "reason": "maintenance", "by": "root@db1"}

#: A leader connects again after a second. One that did not wait for its work has done so by now.
RECONNECTED_WITHIN = 1.5

DATE = "2027-01-01"
SKIP = {"due": False, "why": "served", "message": f"the job has run for {DATE}"}
ENDED = {"due": False, "why": "ended", "message": "another run has ended"}

#: The age of the job's last run, which an `undo` has to restore.
LAST_RUN_MS = 86_400_000


def _step_or_op(request: Message) -> str:
    return str(request.get("step", request["op"]))


class Script:
    """Agrees to every request, unless `answers` has its op or its step."""

    def __init__(self, stage: Stage, **answers: Callable[[Message], None]) -> None:
        self._stage = stage
        self.answers: Dict[str, Callable[[Message], None]] = answers
        self.requests: List[Message] = []

    def __call__(self, request: Message) -> None:
        self.requests.append(request)
        self.answers.get(_step_or_op(request), self.agree)(request)

    def agree(self, request: Message, **members: object) -> None:
        reply: Message = {"lock": request["lock"]} if "lock" in request else {}
        if request["op"] == "acquire" and "locks" in request:
            reply["locks"] = [each if isinstance(each, dict) else {"lock": each} for each in request["locks"]]
        if request["op"] == "once":
            reply["key"] = DATE
        if request.get("step") in ("look", "check"):
            reply.update(due=True, wait_ms=3_600_000)
        self._stage.peer.yes(request, **{**reply, **members})

    def refuse(self, step: str, word: str) -> None:
        self.answers[step] = lambda request: self._stage.peer.no(request, word)

    def answer_by_name(self, step: str, **members: Message) -> None:
        """Adds members to the replies of a step, for each of these names."""
        self.answers[step] = lambda request: self.agree(request, **members.get(request["lock"], {}))

    def hold_back(self, step: str, name: str) -> Callable[[], Message]:
        """Leaves a step under one name unanswered. The result waits for that request."""
        requests: queue.Queue[Message] = queue.Queue()

        def keep(request: Message) -> None:
            if request["lock"] == name:
                # A client may repeat a step whose reply it has given up.
                del self.answers[step]
                requests.put(request)
            else:
                self.agree(request)

        self.answers[step] = keep
        return lambda: requests.get(timeout=TIMEOUT)

    def last_steps(self) -> List[Tuple[str, str, object]]:
        """Each `undo` and `end`, with its name and its status."""
        last = [each for each in self.requests if each.get("step") in ("undo", "end")]
        return [(each["step"], each["lock"], each.get("status")) for each in last]

    def said(self) -> List[str]:
        """The steps and ops so far, without the goodbye."""
        return [_step_or_op(each) for each in self.requests if each["op"] != "bye"]

    def of(self, step: str) -> List[Message]:
        return [each for each in self.requests if _step_or_op(each) == step]


def waits(acquire: Message) -> bool:
    return bool(acquire.get("wait_ms", 0) != 0)


def schedule(stage: Stage, knows_once: bool = True, has_delay: bool = False, **members: object) -> Script:
    """Lets the client call for a run of the job `a`."""
    stage.client.needs("once")
    welcome: Message = {"once": True} if knows_once else {}
    if has_delay:
        welcome["lock_delay_ms"] = delay.DELAY_MS
    daemon = stage.listen(**welcome)
    stage.client.tell("once", server=daemon.server, **{"locks": ["a"], **members})
    stage.peer = daemon.accept()
    return Script(stage)


def a_run_that_is_due_is_recorded(stage: Stage) -> None:
    """A job has two names, and only one of them has another job's record. So it is due, and each
    step is taken for each name, with the same description of the run."""
    script = schedule(stage, locks=["a", "b"], per="day", zone="Europe/Paris")
    script.answers["check"] = lambda request: script.agree(request, **(SKIP if request["lock"] == "a" else {}))
    with stage.answering(script):
        assert stage.client.answer("working")["key"] == DATE, "the function does not get the daemon's key"
        assert script.said() == ["acquire", "check", "check", "begin", "begin"], script.said()
        stage.client.do("finish", "done")
    assert script.said()[5:] == ["end", "end", "release"], script.said()
    assert [(each["lock"], each["status"]) for each in script.of("end")] == [("a", 0), ("b", 0)], script.of("end")
    run = script.of("check")[0]["run"]
    assert all(each["run"] == run for each in script.requests if "run" in each), script.requests
    assert run == {"names": ["a", "b"], "per": "day", "zone": "Europe/Paris", "at_ms": run["at_ms"]}, run
    assert abs(run["at_ms"] / 1000 - time.time()) < 3600, f"at_ms is not the time: {run}"


def a_run_that_is_not_due_is_skipped(stage: Stage) -> None:
    """The key has been served. The function is not called, and nothing is recorded."""
    script = schedule(stage, key="v42")
    script.answers["check"] = lambda request: script.agree(request, **SKIP)
    with stage.answering(script):
        stage.client.answer("skipped")
    assert set(script.said()) <= {"acquire", "check", "release"}, script.said()
    assert script.of("check")[0]["run"]["key"] == "v42", script.requests


def a_run_that_fails_is_recorded_as_failed(stage: Stage) -> None:
    """The function fails. The record says so, and the program gets the function's error."""
    script = schedule(stage, every_ms=60_000)
    with stage.answering(script):
        stage.client.answer("working")
        stage.client.do("finish", "work_failed", fails=True)
    (end,) = script.of("end")
    assert (end["status"], end["run"]["every_ms"]) == (1, 60_000), end


def a_run_that_cannot_be_recorded_does_not_begin(stage: Stage) -> None:
    """Otherwise every host would run the job."""
    script = schedule(stage, key="v42")
    script.refuse("begin", "storage")
    with stage.answering(script):
        assert stage.client.answer("refused")["error"] == "storage"


def a_run_whose_success_is_not_recorded_has_failed(stage: Stage) -> None:
    """Only successes count, so the job will run again."""
    script = schedule(stage, key="v42", success=True)
    script.refuse("end", "storage")
    with stage.answering(script):
        stage.client.answer("working")
        assert stage.client.do("finish", "refused")["error"] == "storage"
    assert script.of("end")[0]["run"]["success"] is True, script.requests


def a_run_that_joins_has_to_record_its_success(stage: Stage) -> None:
    """To join implies that only successes count."""
    script = schedule(stage, key="v42", join=True)
    script.refuse("end", "storage")
    with stage.answering(script):
        stage.client.answer("working")
        assert stage.client.do("finish", "refused")["error"] == "storage"


def _lose_a_run(stage: Stage, lingers: bool) -> None:
    script = schedule(stage, key="v42", success=True, lingers=lingers)
    with stage.answering(script):
        stage.client.answer("working")
        stage.peer.say(REVOKE)
        stage.client.lost()
        if lingers:
            stage.client.quiet()
            assert script.said()[-1] == "begin", f"the function has not ended: {script.said()}"
            stage.client.tell("finish")
        stage.client.answer("lost")
    assert [each["status"] for each in script.of("end")] == [1], script.requests


def a_run_that_a_loss_stops_has_failed(stage: Stage) -> None:
    """The lock is revoked, and the function ends at once."""
    _lose_a_run(stage, lingers=False)


def a_run_that_returns_after_a_loss_has_failed(stage: Stage) -> None:
    """The function returns without an error, but it may have left work undone."""
    _lose_a_run(stage, lingers=True)


def a_run_waits_until_another_host_has_run(stage: Stage) -> None:
    """The lock is busy and the job is due. The call waits for as long as the daemon suggests, and
    is skipped when a later look finds a record."""
    script = schedule(stage, key="v42")
    script.answers["acquire"] = lambda request: None if waits(request) else stage.peer.no(request, "busy")
    script.answers["look"] = lambda request: script.agree(request, **(SKIP if len(script.of("look")) > 2 else {}))
    with stage.answering(script):
        stage.client.answer("skipped")
    _, wait = script.of("acquire")
    assert 3_500_000 < wait["wait_ms"] < 3_601_000, wait
    assert not script.of("begin"), script.said()


def a_run_joins_and_takes_over(stage: Stage) -> None:
    """The call waits without limit. The other host fails, so the job is still due under the lock."""
    script = schedule(stage, key="v42", join=True)
    script.answers["acquire"] = lambda it: script.agree(it) if waits(it) else stage.peer.no(it, "busy")
    with stage.answering(script):
        stage.client.answer("working")
        stage.client.do("finish", "done")
    assert script.of("acquire")[1]["wait_ms"] is None, script.requests
    assert script.of("check")[0]["run"]["join"] is True, script.requests


def a_run_that_stays_busy_is_not_skipped(stage: Stage) -> None:
    """Another job keeps the lock for the whole wait. This one was due and has not run."""
    script = schedule(stage, key="v42", wait_ms=60_000)
    script.answers["acquire"] = lambda request: stage.peer.no(request, "timeout" if waits(request) else "busy")
    with stage.answering(script):
        assert stage.client.answer("refused")["error"] == "timeout"
    assert script.of("acquire")[1]["wait_ms"] < 61_000, script.requests


def a_run_at_an_older_daemon_is_refused(stage: Stage) -> None:
    """The call fails before it takes a lock."""
    script = schedule(stage, knows_once=False, key="v42")
    with stage.answering(script):
        assert stage.client.answer("refused")["error"] == "unknown_op"
    assert not script.said(), script.said()


def _logged(stage: Stage) -> List[str]:
    """Ends the adapter, and returns the sentences that it has logged about the job `a,b`."""
    lines = stage.client.logged().splitlines()
    return [line.partition("job a,b: ")[2] for line in lines if "job a,b: " in line]


def a_run_is_skipped_by_an_end_under_any_name(stage: Stage) -> None:
    """Another run of the job has ended during the wait, and a third job has used `a` since."""
    script = schedule(stage, locks=["a", "b"], key="v42")
    script.answer_by_name("check", a={"notices": ["due"]}, b=ENDED)
    with stage.answering(script):
        stage.client.answer("skipped")
    assert not script.of("begin"), script.said()
    assert not (logged := _logged(stage)), f"a healthy job logs {logged}"


def a_run_stops_waiting_at_an_end_under_any_name(stage: Stage) -> None:
    """The same is found by a look. That run has failed, which the daemon says twice."""
    script = schedule(stage, locks=["a", "b"], key="v42")
    script.answers["acquire"] = lambda request: None if waits(request) else stage.peer.no(request, "busy")
    script.answer_by_name("look", b={**ENDED, "failed": True, "notices": [ENDED["message"]]})
    with stage.answering(script):
        stage.client.answer("skipped")
    assert (logged := _logged(stage)) == [ENDED["message"]], logged


def a_run_that_is_skipped_after_a_failure_says_so(stage: Stage) -> None:
    """Each call logs each distinct sentence once, so a second call logs them again."""
    failed = {**SKIP, "failed": True, "message": "it has failed"}
    for _ in range(2):
        script = schedule(stage, locks=["a", "b"], key="v42")
        script.answer_by_name("check", a={**failed, "notices": ["one"]}, b={**failed, "notices": ["one", "two"]})
        with stage.answering(script):
            stage.client.answer("skipped")
    assert (logged := _logged(stage)) == ["one", "it has failed", "two"] * 2, logged


def a_run_logs_the_notices_of_its_start(stage: Stage) -> None:
    """The job is due, so what the look and the check say is not passed on."""
    script = schedule(stage, locks=["a", "b"], key="v42")
    script.answers["acquire"] = lambda it: script.agree(it) if waits(it) else stage.peer.no(it, "busy")
    for step in "look", "check":
        script.answer_by_name(step, a={**SKIP, "failed": True, "notices": [step]}, b={"notices": [step]})
    script.answer_by_name("begin", a={"notices": ["one"]}, b={"notices": ["one", "two"]})
    with stage.answering(script):
        stage.client.answer("working")
        stage.client.do("finish", "done")
    assert (logged := _logged(stage)) == ["one", "two"], logged


def a_run_whose_start_is_refused_is_taken_back(stage: Stage) -> None:
    """`begin` is refused under the third of four names. Another run has served under the first, and
    must stay recorded."""
    script = schedule(stage, locks=["a", "b", "c", "d"], key="v42")
    script.answer_by_name("check", a=SKIP, b={"age_ms": LAST_RUN_MS})
    script.answers["begin"] = lambda it: stage.peer.no(it, "storage") if it["lock"] == "c" else script.agree(it)
    with stage.answering(script):
        assert stage.client.answer("refused")["error"] == "storage"
    assert script.last_steps() == [("end", "a", 69), ("undo", "b", None), ("undo", "c", None)], script.requests
    with_last_run, without = script.of("undo")
    assert 0 <= with_last_run["previous_ms"] - LAST_RUN_MS < TIMEOUT * 1000, with_last_run
    assert "previous_ms" not in without and script.of("end")[0]["took_ms"] == 0, script.requests


def a_run_that_has_not_counted_is_not_taken_back(stage: Stage) -> None:
    """Only successes count, so there is nothing to undo."""
    script = schedule(stage, key="v42", success=True)
    script.refuse("begin", "storage")
    with stage.answering(script):
        stage.client.answer("refused")
    assert script.last_steps() == [("end", "a", 69)], script.requests


def a_run_that_cannot_be_taken_back_says_so(stage: Stage) -> None:
    """The lock is revoked while the start is being recorded, and every `undo` is refused."""
    script = schedule(stage, locks=["a", "b"], key="v42")
    begin = script.hold_back("begin", "b")
    script.refuse("undo", "storage")
    with stage.answering(script):
        request = begin()
        stage.peer.say(REVOKE)
        script.agree(request)
        stage.client.answer("lost")
    assert script.last_steps() == [("undo", "a", None), ("undo", "b", None)], script.requests
    (logged,) = _logged(stage)
    assert "other hosts may skip" in logged, logged


def a_run_that_is_lost_at_its_start_begins_under_no_more_names(stage: Stage) -> None:
    """The locks are revoked while the start is being recorded under the first name."""
    script = schedule(stage, locks=["a", "b"], key="v42")
    begin = script.hold_back("begin", "a")
    with stage.answering(script):
        request = begin()
        stage.peer.say(REVOKE)
        script.agree(request)
        stage.client.answer("lost")
    assert script.last_steps() == [("undo", "a", None)], script.requests


def _interrupt(stage: Stage, script: Script, request: Message, *outcomes: str) -> None:
    """Cancels the call while a request is unanswered, and waits for the release."""
    said = len(script.requests)
    stage.client.do("interrupt", "interrupted")
    time.sleep(QUIET)
    too_early = [each for each in script.requests[said:] if each["op"] != "once" or each["lock"] == request["lock"]]
    assert not too_early, f"the client goes on without the reply: {too_early}"
    released: queue.Queue[Message] = queue.Queue()
    script.answers["release"] = released.put
    script.agree(request)
    script.agree(released.get(timeout=TIMEOUT))
    stage.client.answer(*outcomes)


def a_run_that_is_cancelled_at_its_start_is_taken_back(stage: Stage) -> None:
    """The start has counted under both names, but the function is not called."""
    stage.client.needs("cancel")
    script = schedule(stage, locks=["a", "b"], key="v42", interruptible=True)
    begin = script.hold_back("begin", "b")
    with stage.answering(script):
        _interrupt(stage, script, begin(), "cancelled")
    assert script.last_steps() == [("undo", "a", None), ("undo", "b", None)], script.requests


def a_run_that_is_cancelled_at_its_end_is_recorded(stage: Stage) -> None:
    """The function has returned, and its success is recorded under only one name so far."""
    stage.client.needs("cancel")
    script = schedule(stage, locks=["a", "b"], key="v42", success=True, interruptible=True, blind=True)
    end = script.hold_back("end", "a")
    with stage.answering(script):
        stage.client.answer("working")
        stage.client.tell("finish")
        _interrupt(stage, script, end(), "cancelled", "done")
    assert set(script.last_steps()) == {("end", "a", 0), ("end", "b", 0)}, script.requests


def a_run_ends_under_every_name(stage: Stage) -> None:
    """The end is refused under the first name. The run has counted, so that is no error."""
    script = schedule(stage, locks=["a", "b"], key="v42")
    script.refuse("end", "storage")
    with stage.answering(script):
        stage.client.answer("working")
        stage.client.do("finish", "done")
    assert script.last_steps() == [("end", "a", 0), ("end", "b", 0)], script.requests


def _revoke_a_run(stage: Stage, outcome: str, *events: Message, is_blind: bool) -> List[Tuple[str, str, object]]:
    script = schedule(stage, has_delay=True, key="v42", join=True, blind=is_blind, lingers=not is_blind)
    told: queue.Queue[Message] = queue.Queue()
    script.answers["stopping"] = told.put
    with stage.answering(script):
        stage.client.answer("working")
        stage.peer.say(*events)
        script.agree(told.get(timeout=TIMEOUT))
        if not is_blind:
            stage.client.lost()
        stage.client.do("finish", outcome)
    return script.last_steps()


def a_run_that_has_not_noticed_a_stop_succeeds(stage: Stage) -> None:
    """The daemon stops, and keeps the lock for a function that never looks. So that has done all of
    its work, which must not be repeated."""
    steps = _revoke_a_run(stage, "done", delay.REVOKE, delay.LOST, is_blind=True)
    assert steps == [("end", "a", 0)], steps


def a_run_that_has_noticed_a_stop_has_failed(stage: Stage) -> None:
    """The function may have ended early."""
    steps = _revoke_a_run(stage, "lost", delay.REVOKE, delay.LOST, is_blind=False)
    assert steps == [("end", "a", 1)], steps


def a_run_that_has_not_noticed_a_kick_has_failed(stage: Stage) -> None:
    """Only a stop of the daemon is excused."""
    steps = _revoke_a_run(stage, "lost", REVOKE, is_blind=True)
    assert steps == [("end", "a", 1)], steps


def a_run_asks_again_after_a_cycle(stage: Stage) -> None:
    """The refusal has freed the names that the request had gathered, which ends the cycle."""
    script = schedule(stage, locks=["a", "b"], key="v42")
    refusals = ["deadlock", "busy"]
    script.answers["acquire"] = lambda it: stage.peer.no(it, refusals.pop()) if refusals else script.agree(it)
    with stage.answering(script):
        stage.client.answer("working")
        stage.client.do("finish", "done")


def _stand(stage: Stage, **members: object) -> Daemon:
    """Lets the client call for the leadership of the lock `a`."""
    stage.client.needs("lead")
    daemon = stage.listen()
    stage.client.tell("lead", server=daemon.server, lock="a", **members)
    return daemon


def _elect(stage: Stage, daemon: Daemon) -> None:
    stage.peer = daemon.accept()
    request = stage.peer.expect("acquire")
    assert request.get("wait_ms", 0) is None, f"a leader waits without limit: {request}"
    stage.client.quiet()
    stage.peer.yes(request, lock="a")
    stage.client.answer("working")


def _resign(stage: Stage, outcome: str, **members: object) -> None:
    script = Script(stage)
    with stage.answering(script):
        stage.client.do("finish", outcome, **members)
    assert script.said() == ["release"], script.said()


def a_leader_is_elected_again(stage: Stage) -> None:
    """The daemon dies, and the first attempt to connect again fails. The function is stopped, and
    called again with the next grant. When it ends by itself, so does the call."""
    daemon = _stand(stage)
    _elect(stage, daemon)
    stage.peer.close()
    stage.client.lost()
    daemon.accept().close()
    _elect(stage, daemon)
    _resign(stage, "done")


def a_leader_never_works_beside_itself(stage: Stage) -> None:
    """The function is slow to stop. Until it has, the lock is neither released nor asked for."""
    daemon = _stand(stage, lingers=True)
    _elect(stage, daemon)
    script = Script(stage)
    with stage.answering(script):
        stage.peer.say(REVOKE)
        stage.client.lost()
        assert not stage.client.has_said_more(RECONNECTED_WITHIN), "the function has not ended"
        assert not script.requests and not daemon.is_called(), "the client goes on before its function has ended"
        stage.client.tell("finish")
        following = daemon.accept()
    stage.peer = following
    stage.peer.yes(stage.peer.expect("acquire"), lock="a")
    stage.client.answer("working")
    _resign(stage, "done")


def a_leader_passes_on_the_error_of_its_function(stage: Stage) -> None:
    """The function fails while the lock is held. That ends the call."""
    _elect(stage, _stand(stage))
    _resign(stage, "work_failed", fails=True)


def a_leader_that_is_denied_gives_up(stage: Stage) -> None:
    """No further attempt would help, so the program gets the error."""
    stage.peer = _stand(stage).accept()
    script = Script(stage)
    script.refuse("acquire", "denied")
    with stage.answering(script):
        assert stage.client.answer("refused")["error"] == "denied"


SCENARIOS = [
    a_leader_is_elected_again,
    a_leader_never_works_beside_itself,
    a_leader_passes_on_the_error_of_its_function,
    a_leader_that_is_denied_gives_up,
    a_run_that_is_due_is_recorded,
    a_run_that_is_not_due_is_skipped,
    a_run_that_fails_is_recorded_as_failed,
    a_run_that_cannot_be_recorded_does_not_begin,
    a_run_whose_success_is_not_recorded_has_failed,
    a_run_that_joins_has_to_record_its_success,
    a_run_that_a_loss_stops_has_failed,
    a_run_that_returns_after_a_loss_has_failed,
    a_run_waits_until_another_host_has_run,
    a_run_joins_and_takes_over,
    a_run_that_stays_busy_is_not_skipped,
    a_run_at_an_older_daemon_is_refused,
    a_run_is_skipped_by_an_end_under_any_name,
    a_run_stops_waiting_at_an_end_under_any_name,
    a_run_that_is_skipped_after_a_failure_says_so,
    a_run_logs_the_notices_of_its_start,
    a_run_whose_start_is_refused_is_taken_back,
    a_run_that_has_not_counted_is_not_taken_back,
    a_run_that_cannot_be_taken_back_says_so,
    a_run_that_is_lost_at_its_start_begins_under_no_more_names,
    a_run_that_is_cancelled_at_its_start_is_taken_back,
    a_run_that_is_cancelled_at_its_end_is_recorded,
    a_run_ends_under_every_name,
    a_run_that_has_not_noticed_a_stop_succeeds,
    a_run_that_has_noticed_a_stop_has_failed,
    a_run_that_has_not_noticed_a_kick_has_failed,
    a_run_asks_again_after_a_cycle,
]
