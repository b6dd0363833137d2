"""A proxy for one connection to the address in its argument. It prints its own address."""

import select
import socket
import sys

with socket.create_server(("127.0.0.1", 0)) as listener:
    print(f"127.0.0.1:{listener.getsockname()[1]}", flush=True)
    client, _ = listener.accept()
host, port = sys.argv[1].split(":")
daemon = socket.create_connection((host, int(port)))
other_end = {client: daemon, daemon: client}
while True:
    source = select.select([client, daemon], [], [])[0][0]
    data = source.recv(65536)
    if not data:
        break
    other_end[source].sendall(data)
