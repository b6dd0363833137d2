"""A proxy for one connection to a daemon. It prints its own address."""

import argparse
import select
import socket

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("daemon")
parser.add_argument("--silent-from", type=str.encode, help="drop the request with this text, and all later ones")
parser.add_argument("--replace", nargs=2, type=str.encode, help="replace a text in what the client sends")
arguments = parser.parse_args()

with socket.create_server(("127.0.0.1", 0)) as listener:
    print(f"127.0.0.1:{listener.getsockname()[1]}", flush=True)
    client, _ = listener.accept()
host, port = arguments.daemon.split(":")
daemon = socket.create_connection((host, int(port)))
is_silent = False
while True:
    source = select.select([client, daemon], [], [])[0][0]
    data = source.recv(65536)
    if not data:
        break
    if source is daemon:
        client.sendall(data)
        continue
    for line in data.splitlines(keepends=True):
        if arguments.silent_from and arguments.silent_from in line:
            is_silent = True
        if not is_silent:
            daemon.sendall(line.replace(*arguments.replace) if arguments.replace else line)
