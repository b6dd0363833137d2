"""Plays runs with the real command, and with the libraries in their conformance adapters."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import tempfile
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from history import TODAY, Counts, End, Run
from player import NOTICES, Told, Verdict
from rules import Message
from stage import TIMEOUT, Broken, Json, Stage

#: The command's status if the daemon cannot read the record.
SYSTEM = 71

#: What the check says of a failure and of a gap that a later run has followed.
INCIDENTS = (": an earlier run ", ": the job became late ")

#: Says its key, and ends as its input says.
JOB = 'echo "works $DISTRILOCK_PERIOD"; read status; [ "$status" != 143 ] || kill -TERM $$; exit "$status"'


class Program:
    """A process that is talked to line by line, and is killed if it hangs."""

    def __init__(self, command: list[str], environment: dict[str, str]) -> None:
        self.resources = ExitStack()
        self.errors = self.resources.enter_context(tempfile.TemporaryFile("a+"))  # noqa: SIM115
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(
            command, env=environment, stdin=pipe, stdout=pipe, stderr=self.errors, text=True
        )
        self.resources.enter_context(self.process)

    def tell(self, line: str) -> None:
        assert self.process.stdin
        print(line, file=self.process.stdin, flush=True)

    def hear(self) -> str:
        assert self.process.stdout
        watchdog = threading.Timer(TIMEOUT, self.process.kill)
        watchdog.start()
        try:
            return str(self.process.stdout.readline())
        finally:
            watchdog.cancel()

    def said(self) -> list[str]:
        """The lines on its stderr since the last call."""
        self.errors.seek(0)
        lines = self.errors.read().splitlines()
        self.errors.truncate(0)
        return lines

    def close(self) -> None:
        self.process.kill()
        self.resources.close()


def command_environment(stage: Stage, daemon: str, zone: str = "UTC", ahead_s: int = 0) -> dict[str, str]:
    server = f"unix:{stage.socket_of(daemon)}"
    return {**stage.environment, "DISTRILOCK_SERVER": server, "TZ": zone, "STORY_HOST_AHEAD_S": str(ahead_s)}


def last_run(stage: Stage, option: str, name: str) -> subprocess.CompletedProcess[str]:
    command = [str(stage.programs[TODAY] / "distrilock"), "last-run", option, stage.lock(name)]
    environment = command_environment(stage, TODAY)
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=False)


def forget(stage: Stage, name: str) -> None:
    done = last_run(stage, "--forget", name)
    if done.returncode != 0:
        raise Broken(f"--forget has status {done.returncode}: {done.stderr}")


def passes_check(stage: Stage, name: str) -> bool:
    done = last_run(stage, "--check", name)
    # weeks.py judges what it says of earlier runs.
    lines = (done.stdout + done.stderr).splitlines()
    of_present = [line for line in lines if not any(words in line for words in INCIDENTS)]
    if (done.returncode == 0) != (not of_present):
        raise Broken(f"--check has status {done.returncode}, and prints {done.stdout + done.stderr!r}")
    return done.returncode == 0


class CommandPlayer:
    def __init__(self, stage: Stage, run: Run) -> None:
        self.run = run
        self.key: str | None = None
        self.is_working = False
        option = "--once-for" if run.key else "--once-per"
        if run.counts is Counts.FROM_SUCCESS:
            option += "-success"
        words = [str(stage.programs[run.client_release] / "distrilock"), "run", option, str(run.key or run.per)]
        words += ["--retry", "30m"]
        flags = {"--join": run.counts is Counts.JOINED, "--force": run.is_forced, "--verbose": run.is_verbose}
        words += [flag for flag, is_given in flags.items() if is_given]
        if run.late_after:
            words += ["--late-after", str(run.late_after)]
        words += [",".join(map(stage.lock, run.names)), "--"]
        words += ["/not/installed"] if run.end is End.NOT_STARTED else ["sh", "-c", JOB]
        self.program = Program(words, command_environment(stage, run.daemon, run.zone, run.ahead_s))

    def start(self) -> Verdict:
        line = self.program.hear()
        if line:
            self.is_working = True
            self.key = line.removeprefix("works").strip() or None
            return Verdict.RUNS
        status = self.program.process.wait(TIMEOUT)
        if status == End.NOT_STARTED.value and self.run.end is End.NOT_STARTED:
            return Verdict.RUNS
        if status not in (0, SYSTEM):
            raise Broken(f"the command has status {status}: {self.program.said()}")
        return Verdict.REFUSED if status else Verdict.SKIPPED

    def finish(self) -> Told:
        run = self.run
        if self.is_working:
            self.program.tell(str(run.end.value))
        status = self.program.process.wait(TIMEOUT)
        lines = self.program.said()
        self.program.close()
        # The command ends by the signal that has ended its job.
        if self.is_working and (End.SIGNAL.value if status == -signal.SIGTERM else status) != run.end.value:
            raise Broken(f"the command has status {status}: {lines}")
        if run.end is End.NOT_STARTED and status:
            # It sends no `begin`, to which the notices are the reply.
            return Told()
        if not run.is_verbose:
            return Told.of(lines, NOTICES)
        # The line about the skip is no notice.
        return Told(Told.of(lines, [each for each in Message if each is not Message.NO_SUCCESS]).messages)


class Library:
    """An adapter, and a relay that gives its requests the run's time. Go preloads no library."""

    def __init__(self, stage: Stage, name: str, command: list[str]) -> None:
        self.stage = stage
        self.adapter = Program(command, stage.plain_environment)
        stage.callback(self.adapter.close)
        self.adapter.hear()
        self.path = stage.folder / f"{name}.relay"
        self.listener = stage.enter_context(socket.socket(socket.AF_UNIX))
        self.listener.bind(str(self.path))
        self.listener.listen()
        stage.callback(self.listener.shutdown, socket.SHUT_RDWR)
        #: The daemon of the present run, and the time on its host's clock.
        self.daemon = Path()
        self.at_ms = 0
        self.has_warned = False
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                threading.Thread(target=self.relay, args=[client], daemon=True).start()

    def relay(self, client: socket.socket) -> None:
        with client, socket.socket(socket.AF_UNIX) as daemon:
            daemon.connect(str(self.daemon))
            replies = threading.Thread(target=self.copy, args=[daemon, client], daemon=True)
            replies.start()
            self.copy(client, daemon)
            replies.join()

    def copy(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError), source.makefile("rb") as lines:
            for line in lines:
                sink.sendall(self.in_story(line))
        with suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    def in_story(self, line: bytes) -> bytes:
        message = json.loads(line)
        if message.get("op") != "once":
            return line
        # No time passes in the story, however long this machine takes.
        if "waited_ms" in message:
            message["waited_ms"] = 0
        if "at_ms" in message["run"]:
            message["run"]["at_ms"] = self.at_ms
        # These are of the true date. The daemon finds them from the zone.
        for member in ("offset_s", "start_ms", "end_ms"):
            message["run"].pop(member, None)
        return json.dumps(message).encode() + b"\n"

    def do(self, command: Json) -> Json:
        self.adapter.tell(json.dumps(command))
        line = self.adapter.hear()
        if not line:
            raise Broken(f"the adapter has ended: {self.adapter.said()}")
        return dict(json.loads(line))

    def told(self) -> Told:
        """What it has logged since the last call."""
        # Node prints a warning a moment later, but before it reads another command.
        self.do({"do": "shown_name", "text": "a"})
        # Python and Node add a line that says where to look.
        lines = [line for line in self.adapter.said() if not line.startswith((" ", "(Use `node"))]
        # A library logs a failed run whichever way its job counts.
        told = Told.of(lines, [message for message in Message if message is not Message.NO_SUCCESS])
        # This one is a warning of the language, which a process need not repeat.
        if told.messages[Message.OTHER_PERIOD]:
            self.has_warned = True
        elif self.has_warned:
            del told.messages[Message.OTHER_PERIOD]
        return told


class LibraryPlayer:
    def __init__(self, library: Library, run: Run) -> None:
        self.library = library
        self.run = run
        self.key: str | None = None
        self.is_working = False

    def start(self) -> Verdict:
        library = self.library
        run = self.run
        library.daemon = library.stage.socket_of(run.daemon)
        library.at_ms = (run.began_s + run.ahead_s) * 1000
        call: Json = {"do": "once", "server": f"unix:{library.path}", "locks": list(map(library.stage.lock, run.names))}
        if run.period:
            call.update(per=run.per, zone=run.zone)
        elif isinstance(run.per, int):
            call["every_ms"] = run.per * 1000
        else:
            call["key"] = run.key
        if run.counts is not Counts.FROM_START:
            call["join" if run.counts is Counts.JOINED else "success"] = True
        answer = library.do(call)
        if answer["result"] == "working":
            self.is_working = True
            self.key = answer.get("key") or None
            return Verdict.RUNS
        if answer["result"] == "skipped":
            return Verdict.SKIPPED
        if answer.get("error") != "storage":
            raise Broken(f"the call ends with {answer}")
        return Verdict.REFUSED

    def finish(self) -> Told:
        if self.is_working:
            fails = self.run.end is not End.SUCCESS
            answer = self.library.do({"do": "finish", "fails": fails})
            if answer["result"] != ("work_failed" if fails else "done"):
                raise Broken(f"the call ends with {answer}")
        return self.library.told()
