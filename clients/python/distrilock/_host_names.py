"""The names by which a list of hosts knows this host (docs/reference/protocol.md, `host_names`).
No name server is asked, so they are the same while the network fails."""

from __future__ import annotations

import io
import socket
from typing import List

NAMES_MAX, NAME_BYTES_MAX = 16, 255


def of_this_host() -> List[str]:
    """This host's name, followed by its names with other domains in /etc/hosts."""
    try:
        with io.FileIO("/etc/hosts") as file:  # The built-in open() is gone while Python ends.
            hosts = file.read().decode(errors="replace")
    except OSError:
        hosts = ""
    return names_in(socket.gethostname(), hosts)


def names_in(host: str, hosts: str) -> List[str]:
    """The names of a host in the text of a hosts file (hosts(5)), in lower case."""
    host = host.lower().rstrip(".")
    names, prefix = [host], host.partition(".")[0] + "."
    for line in (line for line in hosts.lower().split("\n") if prefix in line):
        listed = [name.rstrip(".") for name in line.partition("#")[0].split()[1:]]
        if host in listed:
            names += [name for name in listed if name.startswith(prefix) and len(name.encode()) <= NAME_BYTES_MAX]
    return list(dict.fromkeys(names))[:NAMES_MAX]
