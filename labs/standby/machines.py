"""Two emulated machines with one disk between them, their network, and their power switches."""

import base64
import re
import shutil
import socket
import subprocess
import threading
from pathlib import Path

from pyghmi.ipmi import bmc  # type: ignore[import-not-found]

SHELL_PORT = 2222

# Stands in for ssh, which is slow on an emulated processor.
SHELL_UNIT = """\
[Service]
ExecStartPre=modprobe virtio_net
ExecStartPre=ip address add {address}/24 dev eth0
ExecStartPre=ip link set eth0 up
ExecStart=socat -t 900 TCP-LISTEN:{port},fork,reuseaddr EXEC:bash,stderr
Environment=HOME=/root
"""


def execute(*command: str | Path) -> None:
    subprocess.run(command, check=True)


def make_network() -> None:
    """The lab has the address of the clients, and those of the two management controllers."""
    execute("ip", "link", "set", "lo", "up")
    execute("ip", "link", "add", "switch", "up", "address", "52:54:00:00:00:ff", "type", "bridge")
    for address in ("192.0.2.1", "192.0.2.21", "192.0.2.22"):
        execute("ip", "address", "add", f"{address}/24", "dev", "switch")


def clock_setting() -> str:
    """A guest that measures its clock on a busy host can get it wrong (labs/common/emulated.rs)."""
    bogomips = re.search(r"^bogomips\s*: (\S+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    if bogomips is None:
        return ""
    return f"tsc_early_khz={float(bogomips[1]) * 500:.0f}"


class Machine:
    def __init__(self, number: int, image: Path, scratch: Path) -> None:
        self.number = number
        self.name = f"lock{number}"
        self.address = f"192.0.2.1{number}"
        self.image = image
        self.volume = scratch / "volume"
        self.directory = scratch / self.name
        self.qemu: subprocess.Popen[bytes] | None = None
        self.times_fenced = 0
        self.directory.mkdir()
        execute("cp", "--sparse=always", image / "disk", self.directory / "disk")
        self.pack_files(scratch / "package")
        execute("ip", "tuntap", "add", self.name, "mode", "tap")
        execute("ip", "link", "set", self.name, "master", "switch")

    def pack_files(self, package: Path) -> None:
        files = self.directory / "files"
        shutil.copytree(package, files / "lab/package", ignore=shutil.ignore_patterns("doc", "man"))
        units = files / "etc/systemd/system"
        (units / "multi-user.target.wants").mkdir(parents=True)
        (units / "shell.service").write_text(SHELL_UNIT.format(address=self.address, port=SHELL_PORT))
        (units / "multi-user.target.wants/shell.service").symlink_to("../shell.service")
        (files / "etc/hostname").write_text(f"{self.name}\n")
        (files / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.address} {self.name}\n")
        (files / "etc/resolv.conf").write_text("")
        execute("tar", "--create", "--file", self.directory / "files.tar", "--directory", files, ".")

    def is_on(self) -> bool:
        return self.qemu is not None and self.qemu.poll() is None

    def switch_on(self) -> None:
        if self.is_on():
            return
        execute("ip", "link", "set", self.name, "up")
        settings = "console=ttyS0 quiet mitigations=off tsc=reliable random.trust_cpu=on audit=0 apparmor=0"
        options = [
            ("-machine", "q35"),
            ("-accel", "tcg"),
            ("-cpu", "max"),
            ("-m", "768"),
            ("-display", "none"),
            ("-kernel", f"{self.image}/vmlinuz"),
            ("-initrd", f"{self.image}/initramfs.gz"),
            ("-append", f"{settings} net.ifnames=0 {clock_setting()}"),
            ("-serial", f"file:{self.directory}/console"),
            ("-drive", f"id=root,if=none,format=raw,cache=unsafe,file={self.directory}/disk"),
            ("-device", "virtio-blk-pci,drive=root"),
            ("-drive", f"id=files,if=none,format=raw,readonly=on,file={self.directory}/files.tar"),
            ("-device", "virtio-blk-pci,drive=files"),
            ("-drive", f"id=volume,if=none,format=raw,file={self.volume}"),
            ("-device", "virtio-blk-pci,drive=volume,serial=locks,share-rw=on"),
            ("-netdev", f"tap,id=cable,ifname={self.name},script=no,downscript=no"),
            ("-device", f"virtio-net-pci,netdev=cable,romfile=,mac=52:54:00:00:00:0{self.number}"),
            ("-device", "virtio-rng-pci"),
        ]
        words = [word for option in options for word in option]
        command = ["qemu-system-x86_64", "-nodefaults", "-no-reboot", *words]
        self.qemu = subprocess.Popen(command, stdin=subprocess.DEVNULL)
        threading.Thread(target=self.switch_on_at_reboot, args=(self.qemu,), daemon=True).start()

    def switch_on_at_reboot(self, qemu: subprocess.Popen[bytes]) -> None:
        """Each boot gets a new qemu. In the old one, the kernel would need minutes to start, and
        not seconds. With -no-reboot, qemu exits with status 0 when its guest reboots."""
        if qemu.wait() == 0:
            self.switch_on()

    def cut_power(self) -> None:
        """The guest loses all that it has not written to its disks, and sends no further packet."""
        if self.qemu is not None:
            self.qemu.kill()
            self.qemu.wait()

    def pull_cable(self) -> None:
        """The cable is put back when the machine is next switched on."""
        execute("ip", "link", "set", self.name, "down")

    def attempt(self, script: str) -> tuple[int, str]:
        """Runs a script as root, and returns its status and output. Status 255 means no answer."""
        encoded = base64.b64encode(script.encode()).decode()
        line = f'bash -e <(base64 -d <<<{encoded}) </dev/null; printf "\\n%s" $?\n'
        try:
            with socket.create_connection((self.address, SHELL_PORT), timeout=5) as connection:
                connection.settimeout(600)
                connection.sendall(line.encode())
                connection.shutdown(socket.SHUT_WR)
                answer = connection.makefile(errors="replace").read()
        except OSError as error:
            return 255, str(error)
        output, _, status = answer.rpartition("\n")
        if not status.isdigit():
            return 255, answer
        return int(status), output

    def succeeds(self, script: str) -> bool:
        return self.attempt(script)[0] == 0

    def run(self, script: str) -> str:
        status, output = self.attempt(script)
        if status != 0:
            raise RuntimeError(f"status {status} on {self.name} of:\n{script}\n{output}")
        return output

    def pack(self, directory: str, name: str) -> str:
        """Returns a command that unpacks a copy of this file or directory where it is run."""
        archive = self.run(f"tar -C {directory} -cf - {name} | base64 -w 0")
        return f"base64 -d <<<{archive} | tar -xpmf -"


class Controller(bmc.Bmc):  # type: ignore[misc]
    """A machine's management controller, which the real fence_ipmilan talks to."""

    def __init__(self, machine: Machine) -> None:
        super().__init__({"admin": "secret"}, address=f"::ffff:192.0.2.2{machine.number}")
        self.machine = machine

    def get_power_state(self) -> str:
        if self.machine.is_on():
            return "on"
        return "off"

    def power_off(self) -> None:
        self.machine.cut_power()

    def power_on(self) -> None:
        # A fencing ends with this step. It leaves out the other one if the machine is off already.
        self.machine.times_fenced += 1
        self.machine.switch_on()


def start_controllers(machines: list[Machine]) -> None:
    controllers = [Controller(machine) for machine in machines]
    # One loop serves all controllers.
    threading.Thread(target=controllers[0].listen, daemon=True).start()
