"""Imitations of CI runners: how each starts a step, and how it cancels one.

Neither Debian 12 nor the container has the real ones. The processes, signals and pauses follow the
sources that each class cites; nothing else is imitated.
"""

import contextlib
import functools
import os
import pty
import shlex
import signal
import subprocess
import tempfile
import time
import uuid
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import Any

from lab import TIMEOUT_S, until, words


def within(seconds: float, condition: Callable[[], object]) -> bool:
    with contextlib.suppress(TimeoutError):
        until(condition, seconds)
        return True
    return False


def exists(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


def has_ended(pid: int) -> bool:
    return not exists(pid)


def send(pid: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)


def parents() -> dict[int, int]:
    """The parent of each process."""
    statuses = {int(name): words(Path("/proc", name, "status")) for name in os.listdir("/proc") if name.isdigit()}
    return {pid: int(status[status.index("PPid:") + 1]) for pid, status in statuses.items() if status}


def awaits_sigterm(pid: int) -> bool:
    """Whether a process sleeps, and has a handler for that signal (proc_pid_status(5))."""
    status = words(Path(f"/proc/{pid}/status"))
    caught = int(status[status.index("SigCgt:") + 1], 16)
    return status[status.index("State:") + 1] == "S" and caught & (1 << (signal.SIGTERM - 1)) != 0


def has_variable(pid: int, name: str, value: str) -> bool:
    try:
        return f"{name}={value}".encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return False


class Step(ABC):
    """A step that runs in `folder`, and writes to the file `log` there."""

    # The note that the runner's own variables lead to, if the test does not set them.
    note = ""

    def __init__(self, line: str, folder: Path, env: dict[str, str]) -> None:
        self.folder, self.env = folder, env
        self.own = Path(tempfile.mkdtemp(dir=folder))
        self.own.chmod(0o777)
        self.cookie = str(uuid.uuid4())
        self.start(f"echo $$ > {self.own}/shell\n{line}\n")

    @property
    def shell(self) -> int:
        until(lambda: words(self.own / "shell"))
        return int(words(self.own / "shell")[0])

    @abstractmethod
    def start(self, script: str) -> None: ...

    @abstractmethod
    def cancel(self) -> None:
        """Returns when the runner has sent all its signals."""

    @abstractmethod
    def status(self) -> int: ...

    def add_to_log(self, text: str) -> None:
        with open(self.folder / "log", "a") as log:
            log.write(text)

    def close(self) -> None:
        """Reaps the runner's own children, if it has any."""


class PipedStep(Step):
    """A child of the runner, whose output the runner reads from a pipe."""

    def spawn(self, command: list[str], stdin: str, **options: Any) -> None:
        self.process = subprocess.Popen(
            command, cwd=self.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options
        )
        assert self.process.stdin and self.process.stdout
        with open(self.folder / "log", "ab") as log, self.process.stdout, self.process.stdin:
            self.reader = subprocess.Popen(["cat"], stdin=self.process.stdout, stdout=log)
            self.process.stdin.write(stdin.encode())

    def status(self) -> int:
        self.reader.wait(TIMEOUT_S)
        return self.process.wait(TIMEOUT_S)

    def close(self) -> None:
        for process in self.process, self.reader:
            process.kill()
            process.wait()


class GitLab(PipedStep):
    """gitlab-runner 19.4 (d79f3e7b), shell executor, installed with --user by its package."""

    # shells/bash.go, lines 423-450.
    FRAME = "trap 'exit 1' TERM\nset -eo pipefail\n(trap 'exit 1' TERM; eval {}) < /dev/null\nexit 0\n"
    # shells/bash.go, lines 491-503; the package's post-install, line 101.
    COMMAND = "su -s /bin/bash gitlab-runner -c 'bash -l'"

    def start(self, script: str) -> None:
        # executors/shell/shell.go, `Run`; helpers/process/job_unix.go, `setProcessGroup`.
        frame = self.FRAME.format(shlex.quote(script))
        self.spawn(shlex.split(self.COMMAND), frame, env=self.env | {"GITLAB_CI": "true"}, process_group=0)

    def cancel(self) -> None:
        # su installs its handler after it has started the shell. Until then, it would die alone.
        if self.COMMAND.startswith("su "):
            until(lambda: self.process.poll() is not None or awaits_sigterm(self.process.pid))
        # helpers/process/killer_unix.go. The SIGKILL after ten minutes would find the group empty.
        os.killpg(self.process.pid, signal.SIGTERM)
        self.process.wait(TIMEOUT_S)


class GitLabWithoutSu(GitLab):
    """The same without --user, and with the pipeline of FF_USE_LEGACY_BASH_EVAL (line 445)."""

    FRAME = "trap 'exit 1' TERM\nset -eo pipefail\n: | eval {}\nexit 0\n"
    COMMAND = "bash -l"


class GitHub(PipedStep):
    """actions/runner 2.336 (258d6c85)."""

    MARK = "RUNNER_TRACKING_ID"

    def start(self, script: str) -> None:
        # src/Runner.Worker/Handlers/ScriptHandler.cs; JobExtension.cs, line 591.
        (self.own / "step.sh").write_text(script)
        self.spawn(["bash", "-e", f"{self.own}/step.sh"], "", env=self.env | {self.MARK: self.cookie})

    def ends_within(self, seconds: float) -> bool:
        # ProcessInvoker.cs, lines 485-505: the output gets 5 s more than the process.
        if not within(seconds, lambda: self.process.poll() is not None):
            return False
        within(5, lambda: self.reader.poll() is not None)
        return True

    def cancel(self) -> None:
        # src/Runner.Sdk/ProcessInvoker.cs, lines 32-33, 443-465 and 829-869.
        for number, seconds in (signal.SIGINT, 7.5), (signal.SIGTERM, 2.5), (signal.SIGKILL, TIMEOUT_S):
            self.process.send_signal(number)
            if self.ends_within(seconds):
                break
        # JobExtension.cs, lines 913-918. Then the worker exits, which closes the pipe.
        for pid in parents():
            if has_variable(pid, self.MARK, self.cookie):
                send(pid, signal.SIGKILL)
        self.reader.kill()
        self.reader.wait()


class Jenkins(Step):
    """A Pipeline's `sh` step: durable-task 8dcdaa8d, workflow-durable-task-step 46cb22ff."""

    def start(self, script: str) -> None:
        # BourneShellScript.java, lines 161, 228 and 249-272, without the loop that touches the log.
        (self.own / "script.sh").write_text(script)
        step = f"JENKINS_SERVER_COOKIE=$COOKIE sh -xe {self.own}/script.sh >> log 2>&1; echo $? > {self.own}/result"
        env = self.env | {"COOKIE": self.cookie, "JENKINS_NODE_COOKIE": self.cookie}
        null = subprocess.DEVNULL
        command = ["nohup", "sh", "-c", f"({step}) >&- 2>&- &"]
        subprocess.run(command, cwd=self.folder, env=env, stdin=null, stdout=null, stderr=null, check=True)

    def terminate_all(self, variable: str) -> None:
        # ProcessTree.java of Jenkins 0108b593: `Unix.killAll`, `UnixProcess.killRecursively`.
        tree = parents()

        def terminate(pid: int, deadline: float) -> None:
            for child in (child for child, parent in tree.items() if parent == pid):
                terminate(child, deadline)
            send(pid, signal.SIGTERM)
            within(max(0.01, deadline - time.monotonic()), lambda: not exists(pid))

        for pid in tree:
            if has_variable(pid, variable, self.cookie):
                terminate(pid, time.monotonic() + 5)

    def cancel(self) -> None:
        # FileMonitoringTask.java, line 488; DurableTaskStep.java, lines 505-527;
        # ExecutorStepExecution.java, line 1002.
        self.terminate_all("JENKINS_SERVER_COOKIE")
        within(20, lambda: words(self.own / "result"))
        self.terminate_all("JENKINS_NODE_COOKIE")

    def status(self) -> int:
        until(lambda: words(self.own / "result"))
        return int(words(self.own / "result")[0])


class GitLabDocker(PipedStep):
    """gitlab-runner 19.4, Docker executor. A variable stands in for the container, which stays."""

    def start(self, script: str) -> None:
        # executors/docker/docker.go: the container has the job's variables, and its first process
        # reads the script.
        env = self.env | {"GITLAB_CI": "true", "CONTAINER": self.cookie}
        self.spawn(["bash"], GitLab.FRAME.format(shlex.quote(script)), env=env, start_new_session=True)

    def cancel(self) -> None:
        # shells/bash.go, `ContainerSigTermScriptForLinux`.
        processes = [pid for pid in parents() if has_variable(pid, "CONTAINER", self.cookie)]
        for pid in sorted(processes, reverse=True):
            if pid != self.process.pid:
                send(pid, signal.SIGTERM)
                within(6, functools.partial(has_ended, pid))
        self.process.wait(TIMEOUT_S)


class GitLabKubernetes(PipedStep):
    """gitlab-runner 19.4, Kubernetes executor. The pod's first process outlives the job."""

    def start(self, script: str) -> None:
        # executors/kubernetes/kubernetes.go, `getContainerInfo` and `scriptPath`.
        self.script = self.own / f"scripts-1-{self.cookie}/step_script"
        self.script.parent.mkdir()
        self.script.write_text(GitLab.FRAME.format(shlex.quote(script)))
        stage = f"((bash {self.script}; echo $? > {self.own}/result) 2>&1 | tee -a log > /dev/null) &"
        env = self.env | {"GITLAB_CI": "true", "KUBERNETES_SERVICE_HOST": "pod"}
        env |= {"CI_PROJECT_ID": "1", "CI_JOB_ID": self.cookie}
        self.spawn(["bash"], f"sh -c '{stage}'\nsleep 1000 > /dev/null 2>&1\n", env=env, start_new_session=True)

    def cancel(self) -> None:
        # `stageCancellationScript`.
        tree = parents()
        shells = [pid for pid in tree if "".join(words(Path(f"/proc/{pid}/cmdline"))).endswith(f"{self.script}\0")]
        for pid, parent in tree.items():
            if parent in shells:
                send(pid, signal.SIGTERM)
        self.status()

    def status(self) -> int:
        until(lambda: words(self.own / "result"))
        return int(words(self.own / "result")[0])

    def close(self) -> None:
        os.killpg(self.process.pid, signal.SIGKILL)
        super().close()


class Azure(GitHub):
    """azure-pipelines-agent 42bde98b, which has the same signals and pauses as GitHub's runner."""

    MARK = "VSTS_PROCESS_LOOKUP_ID"
    note = "https://dev.example.com/a/b/_build/results?buildId=7"
    # Stands in for the task's Node.js program: Tasks/BashV3/bash.ts of azure-pipelines-tasks.
    TASK = """
import signal, subprocess, sys
shell = subprocess.Popen(sys.argv[1:])
signal.signal(signal.SIGINT, lambda *_: shell.terminate())
sys.exit(shell.wait())
"""

    def start(self, script: str) -> None:
        (self.own / "step.sh").write_text(script)
        env = self.env | {self.MARK: self.cookie, "SYSTEM_COLLECTIONURI": "https://dev.example.com/a/"}
        env |= {"SYSTEM_TEAMPROJECTID": "b", "BUILD_BUILDID": "7"}
        self.spawn(["python3", "-ISc", self.TASK, "bash", f"{self.own}/step.sh"], "", env=env)


class Buildkite(Step):
    """buildkite/agent 5c219808, with its default of a terminal."""

    def start(self, script: str) -> None:
        # internal/process/pty.go. The outer shell stands in for `buildkite-agent bootstrap`.
        (self.own / "step.sh").write_text(script)
        env = self.env | {"BUILDKITE_BUILD_URL": "https://kite.example.com/7", "BUILDKITE_JOB_ID": self.cookie}
        self.note = f"https://kite.example.com/7#{self.cookie}"
        master, slave = pty.openpty()
        command = ["sh", "-c", f"setsid --ctty bash -e {self.own}/step.sh; exit $?"]
        self.process = subprocess.Popen(command, cwd=self.folder, env=env, stdin=slave, stdout=slave, stderr=slave)
        os.close(slave)
        with open(self.folder / "log", "ab") as log:
            self.reader = subprocess.Popen(["cat"], stdin=master, stdout=log, stderr=subprocess.DEVNULL)
        os.close(master)

    def cancel(self) -> None:
        # internal/process/signal_notwindows.go; clicommand/cancel_signal.go.
        os.killpg(self.shell, signal.SIGTERM)
        if not within(10, lambda: self.process.poll() is not None):
            os.killpg(self.shell, signal.SIGKILL)
        self.close()

    def status(self) -> int:
        self.reader.wait(TIMEOUT_S)
        return self.process.wait(TIMEOUT_S)

    def close(self) -> None:
        for process in self.process, self.reader:
            process.kill()
            process.wait()


class Woodpecker(PipedStep):
    """Woodpecker a4cb541b, local backend."""

    note = "https://wood.example.com/repos/1/pipeline/7"

    def start(self, script: str) -> None:
        env = self.env | {"CI_PIPELINE_URL": self.note, "CI_STEP_URL": f"{self.note}/2"}
        self.spawn(["bash", "-e", "-c", script], "", env=env, process_group=0)

    def cancel(self) -> None:
        # pipeline/backend/local/cmd_unix.go.
        os.killpg(self.process.pid, signal.SIGKILL)
        self.close()
