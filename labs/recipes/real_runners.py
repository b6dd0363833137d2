"""The real act and the real Buildbot, as steps like those of runners.py."""

import itertools
import json
import os
import re
import shlex
import shutil
import subprocess
import tempfile
import unittest
import urllib.request
from pathlib import Path
from typing import Any

import page
import yaml
from lab import HERE, TIMEOUT_S, until
from runners import Step


class Act(Step):
    """act in host mode, with the page's workflow for GitHub Actions. Its steps get a terminal."""

    note = "act: deploy.yml/deploy"
    VARIABLES = ("GITHUB_RUN_NUMBER", "GITHUB_REPOSITORY", "GITHUB_REF_NAME")

    def start(self, script: str) -> None:
        checkout = self.own / "checkout"
        checkout.mkdir()
        shutil.copy(self.folder / "deploy.sh", checkout)
        workflow = yaml.load(page.recipes()["GitHub Actions"][0], yaml.BaseLoader)
        workflow["jobs"]["deploy"]["steps"][-1]["run"] = script
        (checkout / "deploy.yml").write_text(yaml.dump(workflow))
        act = ["act", "push", "--workflows=deploy.yml", "--platform=self-hosted=-self-hosted", "--secret=GITHUB_TOKEN="]
        act += ["--action-offline-mode", "--no-cache-server", "--container-daemon-socket=-"]
        act += [f"--env={name}={self.env[name]}" for name in self.VARIABLES]
        # Whatever its options, act looks up its route to a public address. This unit cannot open
        # such a socket, and leaves alone what act leaves behind.
        unit = ["--property=RestrictAddressFamilies=AF_UNIX", "--property=KillMode=process"]
        unit += ["--setenv=ACT_DISABLE_VERSION_CHECK=1", f"--setenv=HOME={self.own}", "--setenv=DISTRILOCK_SERVER"]
        command = ["systemd-run", "--quiet", "--pipe", "--collect", "--same-dir", f"--unit={self.cookie}", *unit, *act]
        with open(self.own / "log", "wb") as log:
            self.process = subprocess.Popen(
                command, cwd=checkout, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def signal(self, name: str) -> None:
        subprocess.run(["systemctl", "kill", "--kill-whom=main", f"--signal={name}", self.cookie], check=True)

    def cancel(self) -> None:
        # Ctrl-C.
        self.signal("INT")
        self.process.wait(TIMEOUT_S)

    def status(self) -> int:
        failed = self.process.wait(TIMEOUT_S)
        log = (self.own / "log").read_text()
        self.add_to_log(log)
        # act's own status is 1 after any failure.
        of_step = re.search(r"exit status (\d+)", log)
        return int(of_step[1]) if of_step else failed

    def close(self) -> None:
        if self.process.poll() is None:
            subprocess.run(["systemctl", "stop", self.cookie], check=False)
        self.process.wait()


class Master:
    """A Buildbot master with one worker. The container's loopback has no other users."""

    WEB_PORT = 8010
    WORKER_PORT = 9989
    BUILDERS = 4
    URL = f"http://127.0.0.1:{WEB_PORT}/"

    @classmethod
    def start(cls) -> None:
        """Starts both for the tests of one module."""
        folder = Path(tempfile.mkdtemp())
        env = os.environ | {"PYTHONPATH": "/opt/buildbot"}
        env |= {name: str(getattr(cls, name)) for name in ("WEB_PORT", "WORKER_PORT", "BUILDERS")}
        master = ["python3", "-c", "from buildbot.scripts.runner import run; run()"]
        worker = ["python3", "-c", "from buildbot_worker.scripts.runner import run; run()"]
        (folder / "master").mkdir()
        shutil.copy(HERE / "master.cfg", folder / "master")

        def run(*command: str) -> None:
            subprocess.run(command, cwd=folder, env=env, check=True)

        def serve(*command: str) -> subprocess.Popen[bytes]:
            with open(folder / "log", "ab") as log:
                process = subprocess.Popen(command, cwd=folder, env=env, stdout=log, stderr=log)
            unittest.addModuleCleanup(process.wait)
            unittest.addModuleCleanup(process.kill)
            return process

        run(*master, "create-master", "--quiet", "master")
        process = serve(*master, "start", "--nodaemon", "master")
        run(*worker, "create-worker", "--quiet", "--maxdelay=1", "worker", f"127.0.0.1:{cls.WORKER_PORT}", "lab", "lab")
        serve(*worker, "start", "--nodaemon", "worker")

        def is_ready() -> bool:
            assert process.poll() is None, (folder / "master/twistd.log").read_text()
            try:
                return any(worker["connected_to"] for worker in cls.get("workers")["workers"])
            except OSError:
                return False

        # All other modules start at the same time.
        until(is_ready, 4 * TIMEOUT_S)

    @classmethod
    def get(cls, path: str) -> Any:
        with urllib.request.urlopen(f"{cls.URL}api/v2/{path}", timeout=TIMEOUT_S) as reply:
            return json.load(reply)

    @classmethod
    def call(cls, path: str, method: str, **parameters: object) -> Any:
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": parameters}).encode()
        request = urllib.request.Request(f"{cls.URL}api/v2/{path}", body, {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as reply:
            return json.load(reply)["result"]


class Buildbot(Step):
    """A build with one `ShellCommand`, which writes to pipes. `Master.start` must have run."""

    OUTPUT = "pipe"
    builders = itertools.cycle(range(Master.BUILDERS))

    def start(self, script: str) -> None:
        builder = Master.get(f"builders/{self.OUTPUT}{next(self.builders)}")["builders"][0]["builderid"]
        head = f"cd {self.folder}; export DISTRILOCK_SERVER={shlex.quote(self.env['DISTRILOCK_SERVER'])}\n"
        _, requests = Master.call("forceschedulers/force", "force", builderid=builder, script=head + script)
        builds = f"buildrequests/{requests[str(builder)]}/builds"
        until(lambda: Master.get(builds)["builds"])
        build = Master.get(builds)["builds"][0]
        self.path = f"builds/{build['buildid']}"
        self.note = f"{Master.URL}#/builders/{builder}/builds/{build['number']}"

    def is_complete(self) -> bool:
        return bool(Master.get(self.path)["builds"][0]["complete"])

    def cancel(self) -> None:
        # The button "Stop".
        Master.call(self.path, "stop", reason="test")
        until(self.is_complete)

    def status(self) -> int:
        until(self.is_complete)
        chunks = Master.get(f"{self.path}/steps/shell/logs/stdio/contents")["logchunks"]
        log = "".join(chunk["content"] for chunk in chunks)
        self.add_to_log(log)
        ending = re.search(r"program finished with exit code (-?\d+)", log)
        assert ending, log
        return int(ending[1])

    def close(self) -> None:
        if not self.is_complete():
            self.cancel()


class BuildbotWithTerminal(Buildbot):
    """The same with `usePTY=True`."""

    OUTPUT = "terminal"
