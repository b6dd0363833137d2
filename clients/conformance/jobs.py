"""Scenarios with a daemon that knows jobs. Every other scenario fails if the client sends `job`."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Callable

from scripted import reply
from serving import served, serving
from stage import RUN_KEY, RUN_LOCK, RUN_SESSION, Client, Stage


def the_job_is_announced(stage: Stage) -> None:
    """Before its first acquire, the client names the runs that wait for its process. It leaves out
    other runs and malformed entries, and encloses nothing itself."""
    stage.client.needs("job")
    stage.begin(jobs=True)
    stage.acquire()
    jobs = [(each.get("within"), each.get("encloses")) for each in stage.peer.requests if each["op"] == "job"]
    assert jobs == [([RUN_KEY], None)], f"the client sends {stage.peer.requests}"


def each_connection_announces_the_job(stage: Stage) -> None:
    """Tasks queue for a name. Each connection is within the run, and none encloses another."""
    stage.client.needs("job")
    daemon = serving(stage, "queue", "a", jobs=True)
    stage.client.do("start_tasks", "started", server=daemon.server, lock="a", priorities=[0, 5, 0, 0])
    daemon.until("two tasks wait at the daemon", lambda: any(each.get("priority") for _, each in daemon.waiters))
    assert sorted(served(stage, daemon, "a")) == [0, 1, 2, 3]
    for _, before in daemon.acquires:
        jobs = [(each.get("within"), each.get("encloses")) for each in before if each["op"] == "job"]
        assert jobs == [([RUN_KEY], None)], f"the client sends {before}"


def _refused_for_the_job(stage: Stage, wait_ms: object, error: str) -> None:
    stage.client.needs("job", "several")
    stage.begin(jobs=True)
    stage.client.tell("acquire", locks=["a", RUN_LOCK], wait_ms=wait_ms)
    message = f"the distrilock run around this program holds the lock {RUN_LOCK}"
    stage.peer.say(
        reply(stage.peer.expect("acquire"), False, error="deadlock", message=message, lock=RUN_LOCK, job=True)
    )
    with stage.answering():
        said = stage.client.answer("refused")
    assert said["error"] == error, f"the client says {said}"


def a_wait_for_the_own_job_is_a_deadlock(stage: Stage) -> None:
    """The daemon refuses a wait for the lock of the enclosing run. The client does not ask again."""
    _refused_for_the_job(stage, None, "deadlock")


def a_limited_wait_for_the_own_job_is_a_timeout(stage: Stage) -> None:
    """The same with a limit. The program gets the error that any daemon would give it in the end."""
    _refused_for_the_job(stage, 600_000, "timeout")


def a_cycle_through_the_job_is_real_for_any_task(stage: Stage) -> None:
    """A task that holds nothing waits on a shared client. The run waits for all tasks, so a cycle
    through it is reported."""
    stage.client.needs("job")
    daemon = serving(stage, "tasks", "b", jobs=True)
    with daemon.changed:
        daemon.job_cycles.add("b")
    stage.client.do("connect", "connected", server=daemon.server)
    stage.client.do("acquire", "held", lock="a")
    stage.client.do("start_tasks", "started", lock="b", priorities=[0])
    said = stage.client.do("join_tasks", "refused")
    assert said["error"] == "deadlock", f"the client says {said}"
    stage.client.do("check", "held")


def the_daemon_decides_what_the_job_holds(stage: Stage) -> None:
    """The daemon lets a request for the run's lock wait. The client does not look for itself."""
    daemon = serving(stage, "job", RUN_LOCK, jobs=True)
    with daemon.changed:
        daemon.other.update(session=RUN_SESSION, pid=os.getpid())
    stage.client.do("connect", "connected", server=daemon.server)
    stage.client.tell("acquire", lock=RUN_LOCK, wait_ms=None)
    daemon.until("the client waits", lambda: daemon.waiters)
    stage.client.quiet()
    with daemon.changed:
        ops = [each["op"] for peer in daemon.peers for each in peer.requests]
    assert "job" in ops and "peek" not in ops, f"the client sends {ops}"
    daemon.free(RUN_LOCK)
    stage.client.answer("held")


def a_job_does_not_replace_itself(stage: Stage) -> None:
    """The program asks for the run's lock with `replace`. The run may be at another daemon, so the
    client leaves that out."""
    stage.client.needs("job", "replace")
    stage.begin(jobs=True)
    request = stage.acquire(lock=RUN_LOCK, wait_ms=None, replace="all")
    assert not {"replace", "stop_ms"} & set(request), f"the client asks {request}"


def membership(name: str, words: str, steps: str, times: int) -> Callable[[Stage], None]:
    """A scenario in which the client runs in a tree of processes; see process_tree.py."""

    def scenario(stage: Stage) -> None:
        """The client names the run's key only if the run waits for its process, and twice if that
        is the run's command."""
        stage.client.needs("job", "detached")
        stage.client.kill()
        tree = [sys.executable, "-S", str(Path(__file__).with_name("process_tree.py")), f"{RUN_KEY}:PID{words}", steps]
        stage.client = Client([*tree, *stage.command])
        assert stage.client.process.stdin
        with stage.client.process.stdin:  # Its end is the adapter's.
            stage.client.begin()
            stage.hold(jobs=True)
        keys = [key for each in stage.peer.requests for key in each.get("within", [])]
        assert keys == [RUN_KEY] * times, f"the client sends {stage.peer.requests}"

    scenario.__name__ = f"membership_{name}"
    return scenario


SCENARIOS = [
    membership("includes_all_below_a_plain_run", "", "command,setsid &", 1),
    membership("with_close_includes_the_foreground", ":close", "command,child", 1),
    membership("with_close_includes_a_run_in_the_background", ":close", "command &,child", 1),
    membership("with_close_excludes_a_new_session", ":local:close", "command,setsid", 0),
    membership("with_close_excludes_the_background", ":close", "command,&", 0),
    membership("with_close_excludes_an_orphan", ":close", "child", 0),
    membership("with_close_is_twofold_for_the_command", ":close", "command exec", 2),
    membership("without_a_fork_is_twofold", "", "exec", 2),
    the_job_is_announced,
    each_connection_announces_the_job,
    a_wait_for_the_own_job_is_a_deadlock,
    a_limited_wait_for_the_own_job_is_a_timeout,
    a_cycle_through_the_job_is_real_for_any_task,
    the_daemon_decides_what_the_job_holds,
    a_job_does_not_replace_itself,
]
