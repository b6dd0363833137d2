"""The blocks of docs/operating/standby.md, which the lab plays word for word."""

import re
from dataclasses import dataclass
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs/operating/standby.md"

# A command of each block, in the order of the page.
COMMANDS = (
    "groupadd",
    "systemctl disable",
    "mkfs.ext4",
    "corosync-keygen",
    "corosync.conf",
    "crm configure",
    "tls lock1",
    "crm_standby",
)


@dataclass(frozen=True)
class Block:
    place: str
    script: str


def read_blocks() -> dict[str, Block]:
    """Returns the blocks by their entry in COMMANDS. Fails if the page has others."""
    scripts = re.findall(r"^```\w*\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    blocks = {}
    for command, script in zip(COMMANDS, scripts, strict=True):
        place = re.match(r"# On (both hosts|lock1|the active host)\n", script)
        if place is None or command not in script:
            raise ValueError(f"the lab expects a block with its place and with `{command}`, not:\n{script}")
        blocks[command] = Block(place[1], script)
    return blocks


if __name__ == "__main__":
    print(f"the lab knows all {len(read_blocks())} blocks of the guide")
