"""The cluster of the guide: sets it up, and says what state it is in."""

import time
from collections.abc import Callable
from pathlib import Path

from guide import read_blocks
from machines import Machine, make_network, start_controllers

PATIENCE_SECONDS = 600

# What the Debian package does when it is installed, and a first use of the host's own daemon.
INSTALL = """
tar -C /lab/package -cf - . | tar -C / --keep-directory-symlink --no-overwrite-dir -xf -
install -m 0644 /usr/share/distrilock/default /etc/default/distrilock
systemd-sysusers distrilock.conf
systemd-tmpfiles --create distrilock.conf
systemctl daemon-reload
systemctl enable --now distrilock.socket
distrilock run --retry 1m hello -- true
"""

# Prints each lock delay that the running daemon has logged for a dead one, in milliseconds.
LOGGED_DELAYS = """
journalctl --sync
journalctl --quiet --output cat --output-fields DELAY_MS MESSAGE_ID=090f8cd9b94f4134896977fbf50943dc \\
    _SYSTEMD_INVOCATION_ID="$(systemctl show --value --property InvocationID distrilock.service)"
"""


def wait_until(what: str, condition: Callable[[], bool], interval: float = 0.1) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"this never came true: {what}")
        time.sleep(interval)


def wait_for_script(machine: Machine, script: str) -> None:
    wait_until(f"{script}, on {machine.name}", lambda: machine.succeeds(script), interval=3)


class Cluster:
    def __init__(self, image: Path, scratch: Path) -> None:
        self.blocks = read_blocks()
        make_network()
        with (scratch / "volume").open("wb") as volume:
            volume.truncate(256 << 20)
        self.machines = [Machine(number, image, scratch) for number in (1, 2)]
        self.active, self.standby = self.machines
        start_controllers(self.machines)

    def play(self, command: str) -> None:
        block = self.blocks[command]
        places = {"both hosts": self.machines, "lock1": self.machines[:1], "the active host": [self.active]}
        for machine in places[block.place]:
            print(f"{time.strftime('%T')} {machine.name}: the guide's block with `{command}`")
            machine.run(block.script)

    def set_up(self) -> None:
        for machine in self.machines:
            machine.switch_on()
        for machine in self.machines:
            wait_for_script(machine, "test -e /dev/disk/by-id/virtio-locks")
        self.play("groupadd")
        for machine in self.machines:
            machine.run(INSTALL)
        self.play("systemctl disable")
        self.play("mkfs.ext4")
        self.play("corosync-keygen")
        lock1, lock2 = self.machines
        lock2.run(f"cd /etc/corosync; {lock1.pack('/etc/corosync', 'authkey')}")
        self.play("corosync.conf")
        self.wait_for_both_hosts()
        self.play("crm configure")
        wait_for_script(lock1, "crm_resource --locate --resource daemon | grep 'running on'")
        self.settle()
        self.play("tls lock1")
        for machine in self.machines:
            unpack = self.client_files(machine.name)
            machine.run(f"mkdir /etc/jobs; cd /etc/jobs; {unpack}; sync")

    def client_files(self, client: str) -> str:
        return self.active.pack(f"/etc/distrilock/tls/clients/{client}", "distrilock")

    def add_options(self, options: str) -> None:
        """Restarts the daemon with further options. They are on the volume, and so move with it."""
        self.active.run(f"""
            sed --in-place --follow-symlinks 's/"$/ {options}"/' /etc/default/distrilock
            sync
            systemctl restart distrilock.service
        """)

    def lock_delay(self) -> float:
        """How long the active host's daemon has withheld locks after its start, in seconds."""
        delays_ms = [int(word) for word in self.active.run(LOGGED_DELAYS).split()]
        return max(delays_ms, default=0) / 1000

    def wait_for_both_hosts(self) -> None:
        for machine in self.machines:
            wait_for_script(machine, "crm_mon -1 | grep -F 'Online: [ lock1 lock2 ]'")

    def settle(self) -> None:
        """Waits until Pacemaker has nothing left to do, and notes which host is active."""
        self.wait_for_both_hosts()
        place = self.standby.run("crm_resource --wait; crm_resource --locate --resource daemon --quiet").strip()
        if place == self.standby.name:
            self.active, self.standby = self.standby, self.active
        elif place != self.active.name:
            raise RuntimeError(f"the daemon runs on {place!r}")

    def show(self) -> None:
        for machine in self.machines:
            print(f"--- {machine.name}")
            print(machine.attempt("crm_mon -1 || true; journalctl --boot --lines 40 --priority notice")[1])
