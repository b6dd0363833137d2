"""Runs its arguments with the sockets of ./*.socket, as systemd does (sd_listen_fds(3))."""

import os
import socket
import sys
from pathlib import Path

FIRST_DESCRIPTOR = 3

names: list[str] = []
for unit in sorted(Path().glob("*.socket")):
    settings = dict(setting.split("=") for setting in unit.read_text().split())
    kind = socket.SOCK_STREAM if "ListenStream" in settings else socket.SOCK_DGRAM
    address = settings.get("ListenStream") or settings["ListenDatagram"]
    if address.startswith("/"):
        Path(address).unlink(missing_ok=True)
        passed = socket.socket(socket.AF_UNIX, kind)
        passed.bind(address)
    else:
        host, port = address.split(":")
        passed = socket.socket(socket.AF_INET, kind)
        passed.bind((host, int(port)))
        unit.with_suffix(".address").write_text(f"{host}:{passed.getsockname()[1]}")
    if kind == socket.SOCK_STREAM:
        passed.listen()
    number = os.dup2(passed.detach(), FIRST_DESCRIPTOR + len(names))
    os.set_inheritable(number, True)
    names.append(settings.get("FileDescriptorName", unit.name))
os.environ.update(LISTEN_PID=str(os.getpid()), LISTEN_FDS=str(len(names)), LISTEN_FDNAMES=":".join(names))
os.execvp(sys.argv[1], sys.argv[1:])
