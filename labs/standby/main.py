"""Sets up the cluster of the guide, and makes its daemon change hosts under working jobs."""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from cluster import PATIENCE_SECONDS, Cluster, wait_until
from machines import Machine

SCENARIOS = ("power", "planned", "reboot", "restart", "cable", "patient")
JOB = Path(__file__).resolve().parent / "job"
RETRY = f"--retry {PATIENCE_SECONDS}s"

# The least lock delay that each scenario needs, in seconds. For `patient`, it is the sum of its
# job's `--silence-max` and `--kill-after`. The other scenarios must have no delay.
DELAYS_MIN = {"power": 27, "cable": 27, "patient": 120}

# A zone in which it is noon, so that the day of the nightly job does not end during the lab.
ZONE = f"LAB{time.gmtime().tm_hour - 12:+d}"

failures: list[str] = []


def check(what: str, holds: bool, evidence: object = "") -> None:
    if holds:
        print(f"ok: {what}")
    else:
        print(f"FAILED: {what}: {evidence}")
        failures.append(what)


@dataclass(frozen=True)
class Start:
    """A line that `job` has written."""

    time: float
    fence: int
    member: str
    is_alone: bool


def starts(work: str) -> list[Start]:
    file = Path(f"{work}.starts")
    if not file.exists():
        return []
    rows = [line.split() for line in file.read_text().splitlines()]
    return [Start(float(row[0]), int(row[1]), row[2], row[3] == "alone") for row in rows]


def wait_for_starts(work: str, count: int) -> None:
    wait_until(f"{work} has started {count} times", lambda: len(starts(work)) >= count)


class Client:
    """A host that has nothing but the files of `cert client`."""

    def __init__(self, name: str, cluster: Cluster) -> None:
        directory = Path.home() / name
        directory.mkdir()
        subprocess.run(["bash", "-ec", cluster.client_files(name)], cwd=directory, check=True)
        self.environment = {**os.environ, "XDG_CONFIG_HOME": str(directory), "TZ": ZONE}

    def start(self, options: str, work: str, seconds: int) -> subprocess.Popen[bytes]:
        command = ["distrilock", *options.split(), "--", str(JOB), work, str(seconds)]
        with Path("stderr").open("a") as log:
            return subprocess.Popen(command, env=self.environment, stdin=subprocess.DEVNULL, stderr=log)

    def run(self, options: str, work: str) -> int:
        return self.start(options, work, 0).wait(PATIENCE_SECONDS)

    def ask(self, words: str) -> subprocess.CompletedProcess[str]:
        command = ["distrilock", *words.split()]
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)


def add_client(name: str, cluster: Cluster) -> Client:
    cluster.active.run(f"distrilock cert client /etc/distrilock/tls {name} --daemon 192.0.2.10")
    return Client(name, cluster)


def check_hosts(cluster: Cluster, held: str) -> None:
    """Only the active host serves, and the jobs of both hosts find the lock `held` busy."""
    for machine in cluster.machines:
        answer = machine.attempt(f"XDG_CONFIG_HOME=/etc/jobs distrilock run -n {held} -- true")
        check(f"a job on {machine.name} finds a held lock busy", answer == (1, ""), answer)
    serving = cluster.standby.run("ss -Hlntx | grep -E ':4080|distrilock' || true; pgrep -a distrilockd || true")
    check("the standby has no socket and no daemon", serving == "", serving)
    answer = cluster.standby.attempt("distrilock run x -- true")
    check("a job without client.toml fails on the standby", answer[0] == 68, answer)


def check_delay(tag: str, delay: float, waited: float) -> None:
    """`delay` is what the new daemon has logged, and `waited` the time until its first grant."""
    print(f"figure: {tag}: the lock delay was {delay:.1f} s")
    if tag in DELAYS_MIN:
        # The daemon logs what is left of the delay, a moment after it has begun.
        is_long_enough = delay >= DELAYS_MIN[tag] - 1
        check("the new daemon waits for the old jobs", is_long_enough and waited > delay, (delay, waited))
    else:
        check("the new daemon has no lock delay", delay == 0, delay)


def change_hosts(tag: str, cluster: Cluster, web1: Client, web2: Client, event: Callable[[], None]) -> None:
    """Plays a scenario: `event` happens under working jobs, whose names end in `tag`."""
    print(f"{time.strftime('%T')} {tag}: {cluster.active.name} is active")
    Path.home().joinpath(tag).mkdir()
    os.chdir(Path.home() / tag)
    first = cluster.active
    if tag == "patient":
        # A job's `--silence-max` is shortened unless it fits the daemon's `--dead-after`.
        cluster.add_options("--dead-after 4m")
    retired = add_client(f"retired-{tag}", cluster)
    status = retired.run(f"run {RETRY} admitted-{tag}", "admitted")
    check("a new client is admitted", status == 0, status)

    # All of this comes just before the event, so the kernel has had no reason to write it out.
    first.run(f"""
        distrilock cert retire /etc/distrilock/tls retired-{tag}
        systemctl try-reload-or-restart distrilock
        distrilock pool set rig-{tag} rig1 rig2
        distrilock pause rig-{tag} rig2 --reason repair-{tag}
        distrilock pause deploy-{tag} --reason freeze-{tag}
    """)
    once = {
        "nightly": f"run --once-per day {RETRY} nightly-{tag}",
        "migration": f"run --once-for v42 --join {RETRY} migration-{tag}",
    }
    for work, options in once.items():
        check(f"the {work} job runs", web1.run(options, work) == 0 and len(starts(work)) == 1)
    once["interrupted"] = f"run --once-per day {RETRY} interrupted-{tag}"
    interrupted = web1.start(once["interrupted"], "interrupted", 3600)
    contested = {
        "backup": f"run --fence {RETRY} backup-{tag}",
        "rig": f"run --fence {RETRY} --pool rig-{tag}",
        "leader": f"elect --fence leader-{tag}",
    }
    if tag == "patient":
        # It can outlast the failover, so only the new daemon's lock delay keeps its rival away.
        contested["backup"] = f"run --fence --silence-max 90s --kill-after 30s {RETRY} backup-{tag}"
    holders = {work: web1.start(options, work, 3600) for work, options in contested.items()}
    for work in [*contested, "interrupted"]:
        wait_for_starts(work, 1)
    rivals = {work: web2.start(options, work, 3600) for work, options in contested.items()}
    for _ in range(3):
        web1.run(f"run --fence free-{tag}", "free")

    began = time.time()
    event()
    free = web2.start(f"run --fence {RETRY} free-{tag}", "free", 0)
    wait_for_starts("free", 4)
    for work in contested:
        wait_for_starts(work, 2)
    for work in ["free", *contested]:
        history = starts(work)
        print(f"figure: {tag}: the next grant of {work} came after {history[-1].time - began:.1f} s")
        check(f"{work}: the next job has waited for the event", history[-1].time > began, history)
        check(f"{work}: fences rise", all(a.fence < b.fence for a, b in pairwise(history)), history)
    check("a job with --retry succeeds", free.wait(PATIENCE_SECONDS) == 0)
    for stopped in (holders["backup"], holders["rig"], interrupted):
        check("a job that was stopped reports a failure", stopped.wait(PATIENCE_SECONDS) != 0, stopped.args)
    check("both copies of elect go on", holders["leader"].poll() is None and rivals["leader"].poll() is None)

    for work, options in once.items():
        status = web2.run(options, work)
        check(f"the {work} job is not repeated", status == 0 and len(starts(work)) == 1, (status, starts(work)))
    check("the pool hands out only rig1", {start.member for start in starts("rig")} == {"rig1"}, starts("rig"))
    for paused, reason in ((f"deploy-{tag}", f"freeze-{tag}"), (f"--pool rig-{tag}", f"repair-{tag}")):
        status = web1.run(f"run -n {paused}", "paused")
        settings = web1.ask("pool ls").stdout
        is_kept = status != 0 and not starts("paused") and reason in settings
        check(f"the pause {reason} holds", is_kept, (status, settings))
    refusal = retired.ask("ping")
    check("the retired client is refused", refusal.returncode != 0 and "Revoked" in refusal.stderr, refusal)

    cluster.settle()
    check("the other host is active", cluster.active is not first)
    check_delay(tag, cluster.lock_delay(), starts("free")[-1].time - began)
    check_hosts(cluster, f"backup-{tag}")
    for work in contested:
        check(f"{work}: two jobs, no overlap", [start.is_alone for start in starts(work)] == [True, True], starts(work))
    # The jobs ignore SIGTERM. The guard of a `run` that is killed ends its job.
    for job in [*holders.values(), *rivals.values()]:
        job.kill()
        job.wait()


def restart_in_place(cluster: Cluster, web1: Client) -> None:
    """Does what an upgrade of the package does to the units, on both hosts, under a job."""
    os.chdir(Path.home())
    holder = web1.start(f"run {RETRY} upgrade", "upgrade", 3600)
    wait_for_starts("upgrade", 1)
    process = "systemctl show --property MainPID distrilock.service"
    before = cluster.active.run(process)
    for machine in (cluster.standby, cluster.active):
        machine.run("systemctl daemon-reload; systemctl try-restart distrilock.service")
    check("the daemon has restarted", cluster.active.run(process) != before)
    check_hosts(cluster, "upgrade")
    check("the job has kept its lock", holder.poll() is None)
    check("the daemon does not start on the standby", not cluster.standby.succeeds("systemctl start distrilock"))
    # That has started the sockets, which the service wants.
    cluster.standby.run("systemctl stop distrilock.socket")
    holder.kill()


def reboot(machine: Machine, client: Client) -> None:
    """Returns when the daemon is gone. A timer does it, since the shutdown would end our shell
    before its answer."""
    machine.run("systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl reboot")
    wait_until("the daemon has stopped", lambda: client.ask("ping").returncode != 0, interval=1)


def play(cluster: Cluster, scenarios: Sequence[str]) -> None:
    cluster.set_up()
    web1 = Client("web1", cluster)
    web2 = add_client("web2", cluster)
    events = {
        "power": lambda: cluster.active.cut_power(),
        "planned": lambda: cluster.play("crm_standby"),
        "reboot": lambda: reboot(cluster.active, web1),
        "cable": lambda: cluster.active.pull_cable(),
        "patient": lambda: cluster.active.cut_power(),
    }
    for scenario in scenarios:
        first = cluster.active
        for machine in cluster.machines:
            machine.times_fenced = 0
        if scenario == "restart":
            restart_in_place(cluster, web1)
        else:
            change_hosts(scenario, cluster, web1, web2, events[scenario])
        fenced = [machine.name for machine in cluster.machines if machine.times_fenced > 0]
        if scenario in ("planned", "reboot", "restart"):
            check("Pacemaker has fenced nobody", fenced == [], fenced)
        else:
            check(f"Pacemaker has fenced {first.name}", fenced == [first.name], fenced)


def main() -> int:
    scenarios = sys.argv[3:] or SCENARIOS
    if not set(scenarios) <= set(SCENARIOS) or len(set(scenarios)) < len(scenarios):
        print(f"name each scenario at most once: {' '.join(SCENARIOS)}", file=sys.stderr)
        return 64
    cluster = Cluster(Path(sys.argv[1]), Path(sys.argv[2]))
    try:
        play(cluster, scenarios)
    except Exception:
        cluster.show()
        for log in Path.home().glob("*/stderr"):
            print(f"--- the jobs of {log.parent.name}\n{log.read_text()}")
        raise
    print(f"{len(failures)} checks have failed")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
