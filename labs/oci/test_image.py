"""The image in $DISTRILOCK_IMAGE, by itself and in the pods of docs/guides/containers.md."""

import json
import os
import re
import shutil
import tempfile
import time
from pathlib import Path
from unittest import TestCase, addModuleCleanup

from kubernetes_validate.utils import ValidationError, validate  # type: ignore[import-not-found]
from pods import MANIFESTS, PAGE, Node, blocks, http_status, manifest
from runtime import Container, eventually, folder, output

ARCHIVE = os.environ["DISTRILOCK_IMAGE"]
CONFIG = json.loads(output("skopeo", "inspect", "--raw", "--config", f"oci-archive:{ARCHIVE}"))["config"]
VERSION = CONFIG["Labels"]["org.opencontainers.image.version"]
REFERENCE = f"localhost/distrilock:{VERSION}"
HEALTH_CHECK = CONFIG["Healthcheck"]["Test"][1:]
SCRATCH = Path(tempfile.mkdtemp())
IMAGE, APP = SCRATCH / "image", SCRATCH / "app"

WORK = """#!/usr/bin/sh
trap 'echo "ends $DISTRILOCK_FENCE" >>/witness/events; exit 0' TERM
echo "begins $DISTRILOCK_FENCE" >>/witness/events
while :; do sleep 0.05; done
"""

# It needs three seconds to stop, and notes when it does what.
SLOW = """note() { read -r time _ </proc/uptime; echo "$1 $time" >>/witness/events; }
if [ "$0" = next ]; then note next; exit; fi
trap 'note term; sleep 3; note ends; exit' TERM
note begins
while :; do sleep 0.1 & wait; done
"""
DOCKERS_GRACE_S = 10


def setUpModule() -> None:
    """Unpacks the image, and builds the app's as the page does, but on busybox."""
    addModuleCleanup(shutil.rmtree, SCRATCH)
    layout = folder(SCRATCH, 0o700)
    output("tar", "-xf", ARCHIVE, "-C", layout)
    output("umoci", "unpack", "--image", f"{layout}:{REFERENCE}", IMAGE)
    for name in ("usr/bin", "app"):
        (APP / "rootfs" / name).mkdir(parents=True)
    shutil.copy(IMAGE / "config.json", APP)
    for name in ("sh", "sleep"):
        shutil.copy("/bin/busybox", APP / "rootfs/usr/bin" / name)
    ((source, destination),) = re.findall(rf"COPY --from={REFERENCE} /(\S+) /(\S+)", blocks("dockerfile")[0])
    shutil.copy(IMAGE / "rootfs" / source, APP / "rootfs" / destination)
    (APP / "rootfs/app/work").write_text(WORK)
    (APP / "rootfs/app/work").chmod(0o755)


class Files(TestCase):
    def test_the_archive_is_in_dockers_format_too(self) -> None:
        copy = folder(SCRATCH, 0o700)
        output("skopeo", "copy", f"docker-archive:{ARCHIVE}:{REFERENCE}", f"dir:{copy}")
        self.assertEqual(json.loads(output("skopeo", "inspect", "--raw", "--config", f"dir:{copy}"))["config"], CONFIG)

    def test_the_page_and_the_programs_have_the_images_version(self) -> None:
        self.assertEqual(set(re.findall(r"distrilock[:-](\d+\.\d+\.\d+)", PAGE)), {VERSION})
        self.assertIn(VERSION, output(IMAGE / "rootfs/usr/sbin/distrilockd", "--version"))

    def test_manifests_fit_the_schemas(self) -> None:
        self.assertEqual(len(MANIFESTS), 7)
        for version in ("1.29", "1.37"):
            for each in MANIFESTS:
                self.assertEqual(validate(each, version, strict=True), version)
            with self.assertRaises(ValidationError):
                validate(manifest("Service") | {"spec": {"prots": []}}, version, strict=True)

    def test_selectors_find_their_pods(self) -> None:
        service, daemon, app = (manifest(kind)["spec"] for kind in ("Service", "StatefulSet", "Deployment"))
        for workload in (daemon, app):
            self.assertEqual(workload["selector"]["matchLabels"], workload["template"]["metadata"]["labels"])
        first = {"statefulset.kubernetes.io/pod-name": f"{manifest('StatefulSet')['metadata']['name']}-0"}
        self.assertEqual(service["selector"], daemon["selector"]["matchLabels"] | first)
        self.assertEqual([each["port"] for each in service["ports"]], [40802])


class Alone(TestCase):
    def setUp(self) -> None:
        covered = {path: Path(f"{IMAGE}/rootfs{path}").stat() for path in CONFIG["Volumes"]}
        self.volumes = {path: folder(SCRATCH, it.st_mode, it.st_uid, it.st_gid) for path, it in covered.items()}
        self.events = folder(SCRATCH, 0o777) / "events"

    def start(self, *arguments: str, entry_point: list[str] | None = None) -> Container:
        container = Container(IMAGE, SCRATCH)
        process = container.spec["process"]
        process["args"] = [*(entry_point or process["args"]), *arguments]
        for path, volume in self.volumes.items():
            container.mount(volume, path)
        if entry_point:
            container.mount(APP / "rootfs/usr/bin/sh", "/sh", read_only=True)
            container.mount(self.events.parent, "/witness")
        container.start(self)
        return container

    def healthy(self, *arguments: str) -> Container:
        daemon = self.start(*arguments)
        daemon.until("it is healthy", lambda: daemon.run(*HEALTH_CHECK).returncode == 0)
        return daemon

    def test_it_is_not_root_and_has_no_port(self) -> None:
        process = Path(f"/proc/{self.healthy().pid()}")
        self.assertRegex((process / "status").read_text(), r"Uid:(\t40800){4}\nGid:(\t40800){4}\n")
        self.assertEqual({len(table.read_text().splitlines()) for table in process.glob("net/tcp*")}, {1})

    def test_a_port_for_everyone_takes_open(self) -> None:
        refused = self.start("--tcp", ":40800")
        self.assertEqual(refused.wait(), 1)
        self.assertIn("--open", refused.log())
        daemon = self.healthy("--tcp", ":40800", "--open")
        self.assertEqual(daemon.run("distrilock", "--server", "127.0.0.1", "try", "nightly").returncode, 0)

    def test_another_container_holds_a_lock_until_the_daemon_stops(self) -> None:
        daemon = self.healthy()
        holder = self.start("run", "nightly", "--", "/sh", "-c", "echo works; sleep 600", entry_point=["distrilock"])
        holder.until("it holds", lambda: "works" in holder.log())
        self.assertEqual(daemon.run("distrilock", "try", "nightly").returncode, 1)
        self.assertTrue((self.volumes["/var/lib/distrilock"] / "nightly.lck").exists())
        self.assertEqual(daemon.stop(), 0)
        self.assertEqual(holder.wait(), 74)
        self.assertEqual(self.start(entry_point=HEALTH_CHECK).wait(), 68)

    def slow_job(self, name: str) -> Container:
        return self.start("run", "nightly", "--", "/sh", "-c", SLOW, name, entry_point=["distrilock"])

    def assert_jobs_took_turns(self, first: Container, second: Container) -> None:
        self.assertEqual((first.wait(), second.wait()), (74, 0), first.log() + second.log())
        events = [line.split() for line in self.events.read_text().splitlines()]
        self.assertEqual([word for word, _ in events], ["begins", "term", "ends", "next"])
        print(f"a gap of {float(events[3][1]) - float(events[2][1]):.2f} s", end=" ", flush=True)

    def test_a_stop_waits_for_a_job_within_dockers_grace_period(self) -> None:
        daemon = self.healthy()
        first = self.slow_job("first")
        first.until("it works", self.events.exists)
        start = time.monotonic()
        self.assertEqual(daemon.stop(), 0)
        seconds = time.monotonic() - start
        self.assertIn("ends", self.events.read_text())
        self.assertLess(seconds, DOCKERS_GRACE_S)
        print(f"stopped after {seconds:.2f} s,", end=" ")
        self.assertNotIn("killed", self.healthy().log())
        self.assert_jobs_took_turns(first, self.slow_job("next"))

    def test_the_replacement_of_a_killed_container_waits_for_its_job(self) -> None:
        daemon = self.healthy()
        first = self.slow_job("first")
        first.until("it works", self.events.exists)
        self.assertEqual(daemon.stop("KILL"), 137)
        daemon = self.healthy()
        second = self.slow_job("next")
        self.assertIn("killed together with its keeper", daemon.log())
        self.assertEqual(daemon.run("distrilock", "try", "another").returncode, 0)
        self.assert_jobs_took_turns(first, second)

    def test_it_starts_after_a_kill_and_fences_continue(self) -> None:
        fences = []
        for _ in range(2):
            # The second daemon would withhold the name.
            daemon = self.healthy("--lock-delay", "0")
            fences.append(json.loads(daemon.run("distrilock", "try", "--fence", "nightly").stdout)["locks"][0]["fence"])
            self.assertNotIn("wake-ups", daemon.log())
            self.assertEqual(daemon.stop("KILL"), 137)
        self.assertLess(fences[0], fences[1])


class Pods(TestCase):
    def setUp(self) -> None:
        self.node = Node(self, SCRATCH, {f"distrilock:{VERSION}": IMAGE, "app:1": APP})
        self.node.create_secrets(IMAGE / "rootfs/usr/bin/distrilock")

    def expect(self, *words: str) -> None:
        """Waits until the programs have done just this, each with a higher fence than the last."""
        file = self.node.witness / "events"
        eventually(" ".join(words), lambda: file.exists() and file.read_text().count("\n") >= len(words))
        events = [line.split() for line in file.read_text().splitlines()]
        self.assertEqual(tuple(word for word, _ in events), words)
        fences = [int(fence) for word, fence in events if word == "begins"]
        self.assertEqual(fences, sorted(set(fences)))

    def waits(self, app: Container, daemon: Container) -> None:
        app.until(
            "it waits", lambda: json.loads(daemon.run("distrilock", "status", "--json").stdout)["waiters_total"] == 1
        )

    def test_the_daemon_refuses_strangers_and_can_be_drained(self) -> None:
        (daemon,) = self.node.start("StatefulSet")
        self.assertEqual(daemon.run("distrilock", "--server=ws://127.0.0.1", "try", "nightly").returncode, 77)
        refused = daemon.run("distrilock", "--server=tls://locks", "--ca=/etc/distrilock/tls/ca.pem", "try", "nightly")
        self.assertIn("only clients with a certificate", refused.stderr)
        self.assertIn(http_status(40801, "/metrics"), (401, 403))
        self.assertEqual(daemon.run("distrilock", "drain", "--wait", "10m").returncode, 0)
        self.assertEqual([http_status(40801, path) for path in ("/healthz", "/readyz")], [200, 503])
        self.assertEqual(daemon.run(*HEALTH_CHECK).returncode, 0)

    def test_one_replica_works_through_restarts_of_pods(self) -> None:
        (daemon,) = self.node.start("StatefulSet")
        (first,) = self.node.start("Deployment")
        self.expect("begins")
        (second,) = self.node.start("Deployment")
        self.waits(second, daemon)
        self.expect("begins")
        first.stop()
        self.expect("begins", "ends", "begins")
        self.assertEqual(daemon.stop(), 0)
        self.expect("begins", "ends", "begins", "ends")
        (daemon,) = self.node.start("StatefulSet")
        self.expect("begins", "ends", "begins", "ends", "begins")
        # Process 1 ignores a signal that it does not handle, and would have to be killed.
        (third,) = self.node.start("Deployment")
        self.waits(third, daemon)
        self.assertEqual(third.stop(), 143)

    def test_sidecars_exclude_each_other(self) -> None:
        _, first = self.node.start("Job", own_network=True)
        self.expect("begins")
        sidecar, second = self.node.start("Job", own_network=True)
        self.waits(second, sidecar)
        self.expect("begins")
        self.assertIn("/var/lib/distrilock", sidecar.run("distrilockd", "--check").stdout)
        first.stop()
        self.expect("begins", "ends", "begins")
        sidecar.stop("KILL")
        self.assertEqual(second.wait(), 74)
        self.expect("begins", "ends", "begins", "ends")
