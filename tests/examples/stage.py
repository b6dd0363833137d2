"""Plays one script in a working directory and with a daemon of its own, and watches its work."""

import json
import os
import re
import select
import shutil
import signal
import socket
import subprocess
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from collect import ROOT

HERE = Path(__file__).resolve().parent
PROGRAMS = Path(os.environ.get("DISTRILOCK_PROGRAMS", ROOT / "target/debug")).resolve()
TIMEOUT_S = 60

# No other program is on the path, so an example cannot install, mount or restart anything.
TOOLS = ["awk", "chmod", "date", "env", "grep", "hostname", "jq", "mkfifo", "seq", "sleep", "uname"]
# Each ./program is a witness, and so are these.
WITNESSES = ["ansible-playbook", "logger", "make", "tofu", "bash", "cat", "echo", "false", "sh", "true"]


class WrongError(Exception):
    """An example does not do what it should."""


@dataclass
class Outcome:
    status: int = 0
    errors: str = ""
    # The locks that were held, each time that a witness worked.
    works: list[set[str]] = field(default_factory=list)


class Stage(ExitStack):
    def play(self, folder: Path, setup: str, script: str, contested: str | None) -> Outcome:
        """Runs the script, while a competitor holds the lock `contested`."""
        self.folder = folder
        folder.mkdir()
        # The daemon's keeper may still be writing, so the directory is only moved out of the way.
        self.callback(folder.rename, f"{folder}-{time.monotonic_ns()}")
        self.witnesses = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.furnish(setup + script)
        self.start_daemon()
        # A last witness marks the end of the setup, which the competitor must not disturb.
        whole = f'. "$FUNCTIONS"\nset -e\n{{ :\n{setup}\n}} 2>&1\nset +e\n./ready\n{script}\nfinish'
        with (self.folder / "out").open("w") as out, (self.folder / "errors").open("w") as errors:
            shell = self.start(["/bin/bash", "-o", "pipefail", "-c", whole], out.fileno(), errors.fileno())
        works = self.watch(shell, contested)
        return Outcome(shell.wait(), (self.folder / "errors").read_text(), works)

    def furnish(self, script: str) -> None:
        for folder in ("bin", "locks"):
            (self.folder / folder).mkdir(0o700)
        links = {f"bin/{name}": PROGRAMS / name for name in ("distrilock", "distrilockd")}
        links |= {f"bin/{name}": Path(shutil.which(name) or name) for name in TOOLS}
        links |= {f"bin/{name}": HERE / "witness" for name in WITNESSES}
        for name in ["ready", *re.findall(r"\./([\w.-]+)", script)]:
            # A script that writes its own program must not write through a link.
            if not re.search(rf"> *(\./)?{re.escape(name)}", script):
                links[name] = HERE / "witness"
        for name, target in links.items():
            (self.folder / name).symlink_to(target)

    def start(self, command: list[str], out: int, errors: int) -> subprocess.Popen[bytes]:
        environment = {
            "PATH": f"{self.folder}/bin",
            "SHELL": f"{self.folder}/bin/bash",
            "HOME": str(self.folder),
            "XDG_RUNTIME_DIR": str(self.folder),
            "DISTRILOCK_SERVER": f"unix:{self.folder}/socket",
            "DISTRILOCK_TEST_PATIENCE": "5",
            "FUNCTIONS": str(HERE / "functions.sh"),
            "WITNESS_PORT": str(self.witnesses.getsockname()[1]),
        }
        process = subprocess.Popen(
            command,
            cwd=self.folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=errors,
            start_new_session=True,
        )
        self.enter_context(process)
        self.callback(end_group, process.pid)
        return process

    def start_daemon(self) -> None:
        command = ["distrilockd", "-d", f"{self.folder}/locks", "--tcp", f"unix:{self.folder}/socket"]
        daemon = self.start(command, subprocess.PIPE, subprocess.DEVNULL)
        self.callback(daemon.wait, TIMEOUT_S)
        self.callback(daemon.terminate)
        assert daemon.stdout and daemon.stdout.readline(), "the daemon does not start"
        connection = self.enter_context(socket.socket(socket.AF_UNIX))
        connection.settimeout(TIMEOUT_S)
        connection.connect(f"{self.folder}/socket")
        self.session = self.enter_context(connection.makefile("rw"))
        self.ask(op="hello", name="competitor")

    def ask(self, **request: object) -> dict[str, Any]:
        print(json.dumps(request), file=self.session, flush=True)
        reply: dict[str, Any] = json.loads(self.session.readline())
        if not reply.get("ok"):
            raise WrongError(f"the competitor's {request} gets {reply}")
        return reply

    def locks_with(self, role: str) -> set[str]:
        return {lock["lock"] for lock in self.ask(op="list")["locks"] if lock.get(role)}

    def watch(self, shell: subprocess.Popen[bytes], contested: str | None) -> list[set[str]]:
        works = []
        is_ready = False
        deadline = time.monotonic() + TIMEOUT_S
        while shell.poll() is None:
            if time.monotonic() > deadline:
                raise WrongError("it does not end")
            # Asked first: a witness that is at rest has connected by then.
            resting = resting_processes(shell.pid) if contested and is_ready else None
            is_blocked = resting and contested in self.locks_with("waiters")
            if select.select([self.witnesses], [], [], 0.05)[0]:
                # The witness works until its connection is closed.
                with self.witnesses.accept()[0] as witness, witness.makefile() as report:
                    promised = set(report.readline().replace(",", " ").split())
                    if is_ready:
                        works.append(self.check_work(promised, contested))
                    elif contested:
                        self.ask(op="acquire", lock=contested, wait_ms=None)
                    is_ready = True
            # A single look can fall between a child's end and its parent's next step.
            elif is_blocked and resting == resting_processes(shell.pid):
                self.ask(op="release", lock=contested)
                contested = None
        if not is_ready:
            raise WrongError(f"its setup fails: {(self.folder / 'out').read_text()}")
        return works

    def check_work(self, promised: set[str], contested: str | None) -> set[str]:
        if contested:
            raise WrongError(f"it works while a competitor holds {contested}")
        held = self.locks_with("holders")
        if not held or not promised <= held:
            raise WrongError("it works without its lock")
        return held


def end_group(leader: int) -> None:
    with suppress(ProcessLookupError):
        os.killpg(leader, signal.SIGKILL)


def resting_processes(pid: int) -> set[int] | None:
    """The process and its descendants, if all are blocked. `sleep` and `peek` end unaided."""
    try:
        status = Path(f"/proc/{pid}/stat").read_text()
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    except OSError:
        return None
    if "(sleep)" in status or b"peek" in words or status.rpartition(") ")[2][0] not in "SZ":
        return None
    resting = {pid}
    for child in children:
        descendants = resting_processes(int(child))
        if descendants is None:
            return None
        resting |= descendants
    return resting


def play(folder: Path, setup: str, script: str, contested: str | None = None) -> Outcome:
    with Stage() as stage:
        return stage.play(folder, setup, script, contested)
