"""Stands in for the service manager, since Node cannot receive descriptors: manager.py DAEMON ARG...

It prints the daemon's port whenever a process of the daemon is ready. Each line of its input
restarts the daemon with a hand-over, and the end of the input kills it."""

from __future__ import annotations

import fcntl
import os
import signal
import socket
import sys
import tempfile

#: Descriptors are kept above those that the daemon gets, so passing one overwrites no other.
KEPT_FROM = 100


def keep(descriptor: int) -> int:
    return fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, KEPT_FROM)


def start(notify: socket.socket, kept: list[int]) -> int:
    """Starts the daemon as sd_listen_fds(3) describes."""
    names = ":".join(["tcp"] + ["store"] * (len(kept) - 1))
    env = {**os.environ, "LISTEN_FDS": str(len(kept)), "LISTEN_FDNAMES": names, "NOTIFY_SOCKET": notify.getsockname()}
    passed = [(os.POSIX_SPAWN_DUP2, each, number) for number, each in enumerate(kept, 3)]
    command = ["sh", "-c", 'LISTEN_PID=$$ exec "$0" "$@" >/dev/null', *sys.argv[1:]]
    return os.posix_spawnp("sh", command, env, file_actions=passed)


def hear(notify: socket.socket, kept: list[int], until: bytes) -> None:
    """Keeps what the daemon stores. Closing the other descriptors answers a barrier."""
    lines: list[bytes] = []
    while until not in lines:
        text, descriptors, _, _ = socket.recv_fds(notify, 4096, 16)
        lines = text.splitlines()
        for each in descriptors:
            if b"FDSTORE=1" in lines:
                kept.append(keep(each))
            os.close(each)


def main(folder: str) -> None:
    listener = socket.create_server(("127.0.0.1", 0))
    notify = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notify.bind(f"{folder}/notify")
    notify.settimeout(60)
    kept = [keep(listener.fileno())]
    while True:
        daemon = start(notify, kept)
        try:
            hear(notify, kept, b"READY=1")
            print(listener.getsockname()[1], flush=True)
            input()
            os.kill(daemon, signal.SIGUSR2)
            hear(notify, kept, b"BARRIER=1")
        except (EOFError, OSError):
            os.kill(daemon, signal.SIGKILL)
            return
        finally:
            os.waitpid(daemon, 0)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        main(scratch)
