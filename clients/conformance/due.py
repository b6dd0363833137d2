"""Scenarios in which a scheduled run finds out whether it is due: it waits for a busy lock, or the
daemon gives no verdict. A run must neither be skipped nor begin without one."""

from __future__ import annotations

import queue
import time
from typing import Callable

from functions import REVOKE, SKIP, Script, schedule, waits
from scripted import TIMEOUT, Message, reply
from stage import QUIET, Stage

PAUSED = {"error": "busy", "message": "paused by joe@web1: release freeze (2 min ago)", "paused": True}


def _keep_busy(stage: Stage, script: Script) -> Callable[[], Message]:
    """Refuses a try, and leaves a wait unanswered. The result waits for that request."""
    requests: queue.Queue[Message] = queue.Queue()
    script.answers["acquire"] = lambda it: requests.put(it) if waits(it) else stage.peer.no(it, "busy")
    return lambda: requests.get(timeout=TIMEOUT)


def a_run_that_is_not_due_does_not_wait(stage: Stage) -> None:
    """The lock is busy, and the first look finds a record."""
    script = schedule(stage, key="v42")
    _keep_busy(stage, script)
    script.answer_by_name("look", a=SKIP)
    with stage.answering(script):
        stage.client.answer("skipped")
    assert script.said() == ["acquire", "look"], script.said()


def a_run_looks_again_when_its_wait_is_over(stage: Stage) -> None:
    """Another host has run the job just before the limit, so the timeout is no failure."""
    script = schedule(stage, key="v42", wait_ms=60_000)

    def refuse(request: Message) -> None:
        if waits(request):
            script.answer_by_name("look", a=SKIP)
        stage.peer.no(request, "timeout" if waits(request) else "busy")

    script.answers["acquire"] = refuse
    with stage.answering(script):
        stage.client.answer("skipped")


def a_run_of_a_paused_job_does_not_wait(stage: Stage) -> None:
    """Such runs would pile up, and one of them would start when the pause ends."""
    script = schedule(stage, key="v42")
    script.answers["acquire"] = lambda it: script.agree(it) if waits(it) else stage.peer.say(reply(it, False, **PAUSED))
    with stage.answering(script):
        assert stage.client.answer("refused")["error"] == "busy"


def a_run_outlasts_a_look_that_is_refused(stage: Stage) -> None:
    """The record cannot be read without the lock. The call waits, and is due when it has that."""
    script = schedule(stage, key="v42")
    script.answers["acquire"] = lambda it: script.agree(it) if waits(it) else stage.peer.no(it, "busy")
    script.refuse("look", "storage")
    with stage.answering(script):
        stage.client.answer("working")
        stage.client.do("finish", "done")


def a_run_says_how_long_it_has_waited_and_worked(stage: Stage) -> None:
    """By these times the daemon knows which period the run serves, which runs have ended during its
    wait, and that its work has started."""
    script = schedule(stage, every_ms=60_000)
    wait = _keep_busy(stage, script)
    with stage.answering(script):
        request = wait()
        time.sleep(QUIET)
        script.agree(request)
        stage.client.answer("working")
        time.sleep(QUIET)
        stage.client.do("finish", "done")
    (check,), (end,) = script.of("check"), script.of("end")
    # A client's clock may be coarse.
    assert min(check["waited_ms"], check["age_ms"], end["took_ms"]) > 1000 * QUIET / 2, (check, end)


def a_run_that_waits_can_be_cancelled(stage: Stage) -> None:
    """The call ends, although its wait has no limit."""
    stage.client.needs("cancel")
    script = schedule(stage, key="v42", join=True, interruptible=True)
    wait = _keep_busy(stage, script)
    with stage.answering(script):
        wait()
        stage.client.tell("interrupt")
        results = {stage.client.answer("interrupted", "cancelled")["result"] for _ in range(2)}
    assert results == {"interrupted", "cancelled"}, results


def a_run_whose_check_is_refused_has_failed(stage: Stage) -> None:
    """Nobody knows whether the job is due."""
    script = schedule(stage, key="v42")
    script.refuse("check", "storage")
    with stage.answering(script):
        assert stage.client.answer("refused")["error"] == "storage"
    assert not script.of("begin"), script.said()


def a_run_without_a_verdict_has_failed(stage: Stage) -> None:
    """The reply to the check lacks the member `due`."""
    script = schedule(stage, key="v42")
    script.answers["check"] = lambda request: stage.peer.yes(request, lock="a")
    with stage.answering(script):
        stage.client.answer("failed", "lost")
    assert not script.of("begin"), script.said()


def a_run_that_is_lost_during_its_check_records_nothing(stage: Stage) -> None:
    """A start would count, and the connection may end before it can be taken back."""
    script = schedule(stage, key="v42")
    check = script.hold_back("check", "a")
    with stage.answering(script):
        request = check()
        stage.peer.say(REVOKE)
        script.agree(request)
        stage.client.answer("lost")
    assert not script.of("begin"), script.said()


SCENARIOS = [
    a_run_says_how_long_it_has_waited_and_worked,
    a_run_that_is_not_due_does_not_wait,
    a_run_looks_again_when_its_wait_is_over,
    a_run_of_a_paused_job_does_not_wait,
    a_run_outlasts_a_look_that_is_refused,
    a_run_that_waits_can_be_cancelled,
    a_run_whose_check_is_refused_has_failed,
    a_run_without_a_verdict_has_failed,
    a_run_that_is_lost_during_its_check_records_nothing,
]
