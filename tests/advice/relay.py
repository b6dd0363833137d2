"""A proxy for one connection to a daemon. It prints its own address."""

import argparse
import json
import select
import socket
import time

HISTORY_ROWS = 101_000
PAGE_ROWS = 500
STARTED_MS = int(time.time() * 1000)


def history_page(line: bytes, kind: str) -> bytes:
    """Answers a request from a history that has one row of this kind for each second, the latest first."""
    request = json.loads(line)
    since_ms = request.get("since_ms", 0)
    page = {"id": request["id"], "ok": True, "events": [], "summaries": []}
    page |= {"now_ms": int(time.time() * 1000), "since_ms": since_ms, "until_ms": STARTED_MS}
    if kind == ("changes" if request.get("settings") else "events"):
        latest_ms = int(request.get("after", STARTED_MS))
        times = range(latest_ms, max(since_ms, STARTED_MS - HISTORY_ROWS * 1000), -1000)
        page[kind] = [history_row(kind, at_ms) for at_ms in times[:PAGE_ROWS]]
        if len(times) > PAGE_ROWS:
            page["next"] = str(times[PAGE_ROWS])
    return f"{json.dumps(page)}\n".encode()


def history_row(kind: str, at_ms: int) -> dict[str, object]:
    if kind == "changes":
        return {"lock": "db", "what": "changed", "by": "a", "text": "b", "at_ms": at_ms}
    return {"lock": "db", "session": "a", "node": "b", "mode": "shared", "asked_at_ms": at_ms}


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("daemon")
parser.add_argument("--silent-from", type=str.encode, help="drop the request with this text, and all later ones")
parser.add_argument("--replace", nargs=2, type=str.encode, help="replace a text in what the client sends")
parser.add_argument("--replace-received", nargs=2, type=str.encode, help="replace a text in what the daemon sends")
parser.add_argument("--long-history", choices=["events", "changes"], help="invent more of these than a client shows")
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
        client.sendall(data.replace(*arguments.replace_received) if arguments.replace_received else data)
        continue
    for line in data.splitlines(keepends=True):
        if arguments.silent_from and arguments.silent_from in line:
            is_silent = True
        if arguments.long_history and b'"op":"history"' in line:
            client.sendall(history_page(line, arguments.long_history))
        elif not is_silent:
            daemon.sendall(line.replace(*arguments.replace) if arguments.replace else line)
