"""Scenarios with a daemon that has a lock delay: it keeps a lock closed while its holder may still
be working. It relies on what the client says of its times, and on how the client ends."""

from __future__ import annotations

import os
import socket
import tempfile
from typing import List

from scripted import TIMEOUT, Message
from stage import DEAD_AFTER_MS, LATE, QUIET, Stage

DELAY_MS = 45_000

REVOKE = {"event": "revoke", "after_ms": 10_000, "reason": "the daemon stops", "by": "the daemon"}
LOST = {"event": "lost", "lock": "a", "reason": "the daemon stops"}


def _sent(stage: Stage, op: str) -> List[Message]:
    return [request for request in stage.peer.requests if request["op"] == op]


def _timing(stage: Stage) -> Message:
    timings = _sent(stage, "timing")
    assert len(timings) == 1, f"before its first acquire, the client sends timing {len(timings)} times"
    return timings[0]


def _stays_open(stage: Stage, seconds: float = QUIET) -> None:
    """The program has not released its lock, so the client neither does that nor closes."""
    try:
        while request := stage.peer.request(seconds):
            assert request["op"] in ("ping", "stopping"), f"the program still works, and the client sends {request}"
    except TimeoutError:
        return
    raise AssertionError("the client closes the connection while its program may still be stopping")


def _ends_in_order(stage: Stage) -> None:
    stage.peer.end()
    assert _sent(stage, "bye") or _sent(stage, "release"), "the connection ends without release or bye"


def timing_is_sent(stage: Stage) -> None:
    """The client says its times, as it has fitted them, and its own end of the connection."""
    stage.hold(lock_delay_ms=DELAY_MS, dead_after_ms=DEAD_AFTER_MS)
    timing = _timing(stage)
    silence, stop = timing["silence_ms"], timing["stop_ms"]
    assert type(silence) is int and type(stop) is int, f"the times are not whole numbers: {timing}"
    assert silence > 0 and stop >= 0 and silence + stop < DEAD_AFTER_MS, f"the times do not fit the daemon: {timing}"
    host, port = stage.peer.stream.getpeername()
    assert timing.get("address") == f"{host}:{port}", f"the client is at {host}:{port}, and sends {timing}"
    stage.client.lost(silence / 1000 + LATE)


def timing_names_both_ends(stage: Stage) -> None:
    """If the daemon understands it, the client also says which address it has connected to."""
    stage.hold(lock_delay_ms=DELAY_MS, both_ends=True)
    stream = stage.peer.stream
    ends = " ".join(f"{host}:{port}" for host, port in (stream.getpeername(), stream.getsockname()))
    assert _timing(stage).get("address") == ends, f"the ends are {ends}, and the client sends {_timing(stage)}"


def timing_names_the_socket_file(stage: Stage) -> None:
    """On a Unix socket, the address describes the file, even if the path is that of a link."""
    with tempfile.TemporaryDirectory() as folder:
        daemon = stage.listen(path=f"{folder}/socket", lock_delay_ms=DELAY_MS)
        os.utime(f"{folder}/socket", (0, 1_700_000_000.75))
        os.symlink("socket", f"{folder}/link")
        stage.client.tell("connect", server=f"unix:{folder}/link")
        stage.peer = daemon.accept()
        with stage.answering():
            stage.client.answer("connected")
        stage.acquire()
        address = f"unix:{os.stat(f'{folder}/socket').st_ino}:1700000000"
    assert _timing(stage).get("address") == address, f"the file is {address}, and the client sends {_timing(stage)}"


def timing_is_not_waited_for(stage: Stage) -> None:
    """The acquire follows without a reply to timing, whose refusal then changes nothing."""
    stage.connect(lock_delay_ms=DELAY_MS)
    stage.peer.courtesy(stage.peer.expect("hello"))
    stage.client.answer("connected")
    stage.client.tell("acquire", lock="a")
    timing = stage.peer.expect("timing")
    request = stage.peer.expect("acquire")
    stage.peer.no(timing, "bad_request")
    stage.peer.yes(request, lock="a")
    stage.client.answer("held")
    stage.client.quiet()


def no_lock_delay_is_announced(stage: Stage) -> None:
    """A daemon whose lock delay is 0 gets neither timing nor stopping, like one that has none."""
    stage.hold(lock_delay_ms=0)
    stage.peer.say(REVOKE, LOST)
    stage.client.lost(LATE)
    stage.client.tell("release")
    stage.peer.yes(stage.peer.expect("release"), lock="a")
    stage.client.answer("lost")


def stopping_answers_a_revoke(stage: Stage) -> None:
    """The daemon stops in order. The client reports the loss, says that its program is stopping,
    and keeps the lock until the program releases it. That release is no success."""
    stage.hold(lock_delay_ms=DELAY_MS)
    stage.peer.say(REVOKE, LOST)
    stage.peer.no(stage.peer.expect("stopping", LATE), "bad_request")
    stage.client.lost(LATE)
    _stays_open(stage)
    stage.client.tell("release")
    _answer_the_release(stage)
    stage.client.answer("lost")


def a_stop_is_no_success(stage: Stage) -> None:
    """The daemon stops, and the program ends its work early. Its release reports the loss, whether
    the daemon confirms it, as in the scenario above, or refuses it."""
    stage.hold(lock_delay_ms=DELAY_MS)
    stage.peer.say(REVOKE, LOST)
    stage.peer.yes(stage.peer.expect("stopping", LATE))
    stage.client.lost(LATE)
    stage.client.tell("release")
    stage.peer.no(stage.peer.expect("release"), "lost")
    stage.client.answer("lost")


def _answer_the_release(stage: Stage) -> None:
    while (request := stage.peer.request()) and request["op"] not in ("release", "bye"):
        stage.peer.courtesy(request)
    assert request, "the connection ends without release or bye"
    stage.peer.yes(request, lock="a")


def no_close_after_the_daemon_has_died(stage: Stage) -> None:
    """The daemon's side of the connection ends. The client's own end would free the lock, so it
    comes when the program has stopped: not before, and long before the stop time is over."""
    stage.hold(lock_delay_ms=DELAY_MS)
    stage.peer.stream.shutdown(socket.SHUT_WR)
    stage.client.lost(LATE)
    _stays_open(stage)
    stage.client.do("release", "lost")
    stage.peer.end(LATE)


def no_close_beyond_the_stop_time(stage: Stage) -> None:
    """The program never releases a lost lock. The client closes when its stop time is over."""
    stage.hold(lock_delay_ms=DELAY_MS, directory="nfs4", stop_ms=1000, valid_ms_min=4000)
    stage.peer.stream.shutdown(socket.SHUT_WR)
    stage.client.lost(LATE)
    stage.peer.end(_timing(stage)["stop_ms"] / 1000 + LATE, but="bye")


def no_close_within_the_time_of_a_kick(stage: Stage) -> None:
    """A kick gives the program more than its stop time, and then the daemon dies. The keeper would
    take the client's close for the end of the work, so the client waits for the longer time."""
    stage.hold(lock_delay_ms=DELAY_MS, directory="nfs4", stop_ms=200, valid_ms_min=4000)
    stage.peer.say({"event": "revoke", "after_ms": 600_000, "reason": "maintenance", "by": "root"}, LOST)
    stage.peer.yes(stage.peer.expect("stopping", LATE))
    stage.client.lost(LATE)
    stage.peer.stream.shutdown(socket.SHUT_WR)
    _stays_open(stage, _timing(stage)["stop_ms"] / 1000 + QUIET)
    stage.client.do("release", "lost")
    stage.peer.end(LATE)


def no_close_after_nonsense(stage: Stage) -> None:
    """The daemon sends nonsense. The connection stays until the program has stopped."""
    stage.hold(lock_delay_ms=DELAY_MS)
    stage.peer.send(b"I am a teapot\n")
    stage.client.lost(LATE)
    _stays_open(stage)
    stage.client.do("release", "lost")
    stage.peer.end(LATE)


def bye_after_the_deadline(stage: Stage) -> None:
    """The daemon was only slow, and is behind a proxy. When the program has stopped, the client
    says so: the end of the connection would not."""
    stage.hold(lock_delay_ms=DELAY_MS, dead_after_ms=DEAD_AFTER_MS)
    stage.client.lost()
    _stays_open(stage)
    stage.client.do("release", "lost")
    _ends_in_order(stage)


def bye_on_close(stage: Stage) -> None:
    """The program closes its client while it holds a lock."""
    stage.client.needs("close")
    stage.hold(lock_delay_ms=DELAY_MS)
    stage.client.tell("close")
    _ends_in_order(stage)
    stage.client.answer("closed")


def bye_at_the_end_of_the_program(stage: Stage) -> None:
    """The program ends while it holds a lock, behind a proxy. The lock is not left delayed."""
    stage.client.needs("exit")
    stage.hold(lock_delay_ms=DELAY_MS)
    stage.client.tell("exit")
    _ends_in_order(stage)
    assert stage.client.process.wait(TIMEOUT) == 0, "the program fails"


SCENARIOS = [
    no_close_beyond_the_stop_time,
    no_close_within_the_time_of_a_kick,
    bye_after_the_deadline,
    timing_is_sent,
    timing_names_both_ends,
    timing_names_the_socket_file,
    timing_is_not_waited_for,
    no_lock_delay_is_announced,
    stopping_answers_a_revoke,
    a_stop_is_no_success,
    no_close_after_the_daemon_has_died,
    no_close_after_nonsense,
    bye_on_close,
    bye_at_the_end_of_the_program,
]
