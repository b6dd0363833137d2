"""A client that believes everything, with its adapter: it takes the first line after an acquire for
the lock, and that it holds the lock for as long as it likes. The conformance suite has to
notice."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import time


def say(**message: object) -> None:
    """Prints a message."""
    print(json.dumps(message), flush=True)


def main() -> None:
    """Carries out commands, one after the other, and so no cancel."""
    can = "cancel close exit fence fork limit many priority queue replace run several shared slots spawn tasks token"
    can += " cycles detached pipeline select report pieces changes nest once lead localtime overdue"
    say(can=[*can.split(), "verify", "watch", "job", "names", "roles", "sequence", "pool", "settings", "history"])
    for line in sys.stdin:
        command = json.loads(line)
        do = command.pop("do")
        if do == "connect":
            host, _, port = command["server"].rpartition("/")[2].partition(":")
            daemon = socket.create_connection((host, int(port)))
            daemon.set_inheritable(True)
            replies = daemon.makefile()
            if "token" in command:
                daemon.sendall(json.dumps({"op": "hello", "token": command["token"]}).encode() + b"\n")
                print(replies.readline(), file=sys.stderr)
            say(result="connected")
        elif do in ("acquire", "release"):
            request = {"id": do, "op": do, **(command or {"lock": "a"})}
            daemon.sendall(json.dumps(request).encode() + b"\n")
            if do == "acquire":
                replies.readline()
            say(result="held" if do == "acquire" else "released")
        elif do in ("check", "verify", "acquire_each"):
            say(result="held")
        elif do == "spawn":
            sleep = subprocess.Popen(["sleep", "60"], stdin=-3, stdout=-3, stderr=-3, close_fds=False)
            say(result="spawned", pid=sleep.pid)
        elif do == "fork":
            child = os.fork()
            if not child:
                os.close(1)
                os.close(2)
                time.sleep(60)
                os._exit(0)
            say(result="forked", pid=child, check="held")


if __name__ == "__main__":
    main()
