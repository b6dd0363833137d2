"""`worker.py LIBRARY ROLE` is a Python program that works under a lock. measure.py starts it.

| ROLE | what it does |
|---|---|
| `compete` | It prints `ready`. For each deadline on standard input, it runs jobs, and prints their times. |
| `hold` | It keeps the lock, and prints `works` every millisecond until it is killed. |
| `follow` | It prints `asks`, waits for the lock, and prints `follows`. |

The library `none` takes no lock, for a worker that runs under a command such as flock(1).
With the suffix `-tls`, a library connects with the files in TLS_CA, TLS_CERT and TLS_KEY."""

from __future__ import annotations

import fcntl
import importlib
import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import Any

WORK_SECONDS = 0.005

#: The default of `etcdctl lock`. By default, a lock in redis never expires.
EXPIRY_SECONDS = 10

NewLock = Callable[[], AbstractContextManager[object]]


@contextmanager
def flocked(descriptor: int) -> Iterator[None]:
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    try:
        yield
    finally:
        fcntl.flock(descriptor, fcntl.LOCK_UN)


def redis_client(library: str) -> Any:
    # A waiter of python-redis-lock gets no reply until the lock is free, so reads must not time out.
    connect = partial(importlib.import_module("redis").Redis, host="127.0.0.1", socket_timeout=None)
    if not library.endswith("-tls"):
        return connect(port=int(os.environ["REDIS_PORT"]))
    return connect(
        port=int(os.environ["TLS_REDIS_PORT"]),
        ssl=True,
        ssl_ca_certs=os.environ["TLS_CA"],
        ssl_certfile=os.environ["TLS_CERT"],
        ssl_keyfile=os.environ["TLS_KEY"],
    )


def lock_of(library: str) -> NewLock:
    if library == "none":
        return nullcontext
    if library == "fcntl":
        return partial(flocked, os.open(os.environ["LOCK_FILE"], os.O_RDWR | os.O_CREAT))
    if library == "distrilock-tls":
        for name in "SERVER", "CA", "CERT", "KEY":
            os.environ[f"DISTRILOCK_{name}"] = os.environ[f"TLS_{name}"]
    if library.startswith("distrilock"):
        return partial(importlib.import_module("distrilock").lock, library, wait=60)
    client = redis_client(library)
    if library.startswith("redis-py"):
        return partial(client.lock, library, timeout=EXPIRY_SECONDS)
    return partial(importlib.import_module("redis_lock").Lock, client, library, expire=EXPIRY_SECONDS)


def say(word: str) -> None:
    """Writes a line in one call, since two workers may share the pipe."""
    os.write(sys.stdout.fileno(), f"{word}\n".encode())


def compete(lock: NewLock) -> None:
    with lock():
        say("ready")
    for line in sys.stdin:
        deadline = float(line)
        jobs = []
        while (asked := time.monotonic()) < deadline:
            with lock():
                began = time.monotonic()
                time.sleep(WORK_SECONDS)
                ended = time.monotonic()
            jobs.append({"asked": asked, "began": began, "ended": ended})
        print(json.dumps(jobs), flush=True)


def hold(lock: NewLock) -> None:
    with lock():
        while True:
            say("works")
            time.sleep(0.001)


def follow(lock: NewLock) -> None:
    say("asks")
    with lock():
        say("follows")


if __name__ == "__main__":
    library, role = sys.argv[1:]
    {"compete": compete, "hold": hold, "follow": follow}[role](lock_of(library))
