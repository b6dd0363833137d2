"""Real applications with the client: gunicorn with --preload, and Celery, each with its usual
workers and with gevent's. `system` installs them, and runs this."""

import os
import socket
import subprocess
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from support import CLIENT, TIMEOUT, Daemon, eventually, program

JOBS = 30


class ApplicationsTest(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        (self.folder / "queue").mkdir()
        (self.folder / "witness").touch()
        server = f"unix:{self.folder}/socket"
        self.addCleanup(Daemon("--tcp", server).stop)
        self.variables = {**os.environ, "DISTRILOCK_SERVER": server, "PYTHONPATH": f"{CLIENT}:{HERE}"}
        self.variables["PYTHONDONTWRITEBYTECODE"] = "1"

    def start(self, *arguments, **options):
        process = subprocess.Popen([sys.executable, "-m", *arguments], cwd=self.folder, env=self.variables, **options)
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)

    def call(self, *command):
        subprocess.run(command, cwd=self.folder, env=self.variables, check=True, timeout=TIMEOUT)

    def witness(self):
        return [line.split() for line in (self.folder / "witness").read_text().splitlines()]

    def check(self, submit):
        """Many jobs take turns. A holder that is kicked stops before the next one begins."""
        submit(JOBS, False)
        eventually("all jobs end", lambda: len(self.witness()) == 2 * JOBS)
        submit(1, True)
        eventually("it holds", lambda: len(self.witness()) == 2 * JOBS + 1)
        submit(1, False)
        self.call(program("distrilock"), "-q", "kick", "--reason", "test", "stock")
        eventually("the next one ends", lambda: len(self.witness()) == 2 * JOBS + 4)
        lines = self.witness()
        for begins, ends in zip(lines[::2], lines[1::2]):
            self.assertEqual([begins[0], ends[0], begins[1]], ["begins", "ends", ends[1]])

    def gunicorn(self, worker):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            url = f"http://127.0.0.1:{listener.getsockname()[1]}/?{worker}"
            options = ["--preload", "--workers=3", f"--worker-class={worker}", "--log-level=warning"]
            self.start(
                "gunicorn", *options, f"--bind=fd://{listener.fileno()}", "shop:web", pass_fds=[listener.fileno()]
            )
        replies = []
        with ThreadPoolExecutor(8) as browsers:

            def submit(count, until_lost):
                for _ in range(count):
                    address = f"{url}&until-lost" if until_lost else url
                    replies.append(browsers.submit(build_opener(ProxyHandler({})).open, address, None, TIMEOUT))

            self.check(submit)
        for reply in replies:
            with reply.result() as response:
                self.assertEqual(response.status, 200)

    def celery(self, pool):
        options = ["--without-mingle", "--without-gossip", "--without-heartbeat", "--loglevel=ERROR"]
        self.start("celery", "-q", "-A", "shop:tasks", "worker", f"--pool={pool}", "--concurrency=3", *options)

        def submit(count, until_lost):
            self.call(sys.executable, "-c", f"import shop\nfor _ in range({count}): shop.work.delay({until_lost})")

        self.check(submit)

    def test_gunicorn_with_gevent(self):
        self.gunicorn("gevent")

    def test_gunicorn_with_processes(self):
        self.gunicorn("sync")

    def test_celery_with_gevent(self):
        self.celery("gevent")

    def test_celery_with_processes(self):
        self.celery("prefork")


if __name__ == "__main__":
    unittest.main()
