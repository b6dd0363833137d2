"""Starts the servers of this benchmark and of ../everyday. Each runs until its stack is closed."""

from __future__ import annotations

import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

#: How many seconds a server has to start.
START_MAX = 30


@contextmanager
def running(*command: str | Path) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


def unused_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port: int = unused.getsockname()[1]
    return port


class Credentials(NamedTuple):
    """The files of one end of a TLS connection."""

    ca: str
    cert: str
    key: str


class Site(NamedTuple):
    """The credentials of a server that demands a certificate, and of its client."""

    server: Credentials
    client: Credentials


class Daemon(NamedTuple):
    address: str
    pid: int


def make_site(command: Path, directory: str) -> Site:
    """Makes the files with README's command, for a server on loopback."""
    words: list[str | Path] = [command, "cert", "client", directory, "host2", "--daemon", "127.0.0.1"]
    subprocess.run(words, stdout=subprocess.DEVNULL, check=True)
    client = f"{directory}/clients/host2/distrilock"
    return Site(
        Credentials(f"{directory}/ca.pem", f"{directory}/cert.pem", f"{directory}/key.pem"),
        Credentials(f"{client}/ca.pem", f"{client}/client.pem", f"{client}/client.key"),
    )


def launch_daemon(stack: ExitStack, daemon: Path, directory: str, site: Site | None = None) -> Daemon:
    flags = ["--tcp", "127.0.0.1:0"]
    if site:
        ca, cert, key = site.server
        flags = ["--tls", "127.0.0.1:0", "--tls-client-ca", ca, "--tls-cert", cert, "--tls-key", key]
    process = stack.enter_context(running(daemon, "-d", directory, *flags, "--log", "error"))
    assert process.stdout
    scheme, address = process.stdout.readline().split() or sys.exit(f"{daemon} does not start")
    return Daemon(f"{scheme}://{address}", process.pid)


def start_daemon(stack: ExitStack, daemon: Path, directory: str) -> str:
    """Returns its address."""
    return launch_daemon(stack, daemon, directory).address


def start_redis(stack: ExitStack, directory: str, site: Site | None = None) -> int:
    """Returns its port."""
    port = unused_port()
    flags = ["--bind", "127.0.0.1", "--dir", directory, "--logfile", "log"]
    if site:
        # On its port for TLS, redis demands a client's certificate by default.
        ca, cert, key = site.server
        flags += ["--port", "0", "--tls-port", str(port)]
        flags += ["--tls-ca-cert-file", ca, "--tls-cert-file", cert, "--tls-key-file", key]
    else:
        flags += ["--port", str(port)]
    process = stack.enter_context(running("redis-server", *flags))
    log, until = Path(directory, "log"), time.monotonic() + START_MAX
    while not log.exists() or "Ready to accept" not in log.read_text():
        if process.poll() is not None or time.monotonic() > until:
            sys.exit("redis-server does not start")
        time.sleep(0.01)
    return port


def etcdctl(url: str, site: Site | None = None) -> list[str]:
    """Returns the start of a command line for that server."""
    words = ["etcdctl", "--endpoints", url]
    if site:
        words += ["--cacert", site.client.ca, "--cert", site.client.cert, "--key", site.client.key]
    return words


def start_etcd(stack: ExitStack, directory: str, site: Site | None = None) -> str:
    """Returns its URL."""
    url = f"{'https' if site else 'http'}://127.0.0.1:{unused_port()}"
    urls = ["--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", "http://127.0.0.1:0"]
    files = ["--data-dir", f"{directory}/data", "--logger", "zap", "--log-outputs", f"{directory}/log"]
    if site:
        ca, cert, key = site.server
        # The gateway for HTTP is a client of etcd itself, and complains when that ends.
        files += ["--enable-grpc-gateway=false"]
        files += ["--client-cert-auth", "--trusted-ca-file", ca, "--cert-file", cert, "--key-file", key]
    process = stack.enter_context(running("etcd", *urls, *files))
    health = [*etcdctl(url, site), "endpoint", "health"]
    until = time.monotonic() + START_MAX
    while subprocess.run(health, capture_output=True, check=False).returncode != 0:
        if process.poll() is not None or time.monotonic() > until:
            sys.exit("etcd does not start")
    return url
