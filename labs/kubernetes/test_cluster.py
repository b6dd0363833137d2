"""The chart and the guide's manifests, in a namespace that enforces PodSecurity "restricted"."""

import copy
import json
import os
import re
import shlex
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import TestCase, addModuleCleanup

import cluster
import images
import yaml
from cluster import Json, apply, attempt, eventually, get, output
from witness import Turn, overlaps, turns

PROJECT = Path(__file__).resolve().parents[2]
CHART = PROJECT / "packaging/helm"
PAGE = (PROJECT / "docs/guides/containers.md").read_text()
STEPS = cluster.LAB / "volumes/witness/steps"
IMAGE = f"--set=image.repository={images.REGISTRY}/distrilock"


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)


MANIFESTS: list[Json] = [each for block in blocks("yaml") for each in yaml.safe_load_all(block)]


def manifest(kind: str) -> Json:
    (found,) = (each for each in MANIFESTS if each["kind"] == kind)
    return copy.deepcopy(found)


def witnessed(kind: str, file: str = "steps") -> Json:
    """A workload of the guide, whose program writes to a file of the witness."""
    workload = manifest(kind)
    pod = workload["spec"]["template"]["spec"]
    pod["volumes"].append({"name": "witness", "persistentVolumeClaim": {"claimName": "witness"}})
    mount = {"name": "witness", "mountPath": "/witness/steps", "subPath": file}
    pod["containers"][0].setdefault("volumeMounts", []).append(mount)
    (STEPS.parent / file).touch()
    (STEPS.parent / file).chmod(0o666)
    return workload


def setUpModule() -> None:
    """Starts the cluster, and follows the guide and the row of the install page."""
    addModuleCleanup(cluster.stop)
    cluster.start_control_plane()
    cluster.start_runtime()
    version = images.load()
    cluster.start_node()
    cluster.volume("locks-directory")
    cluster.volume("witness")
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "witness"}, "spec": claim})
    for line in blocks("sh")[0].splitlines():
        program, *arguments = shlex.split(line)
        output(images.PROGRAM if program == "distrilock" else program, *arguments)
    output(PROJECT / "packaging/chart", cluster.LAB)
    install, lock = re.findall(r"`((?:helm|kubectl) .*?)`", (PROJECT / "docs/operating/install.md").read_text())
    assert f"distrilock-chart-{version}.tgz" in install and f"    {install}\n" in PAGE
    output(*shlex.split(install))
    output(*shlex.split(lock))
    cluster.publish("locks")
    apply(witnessed("Deployment"))


def at_daemon(*arguments: str, pod: str = "locks-0") -> tuple[str, ...]:
    return ("kubectl", "exec", pod, "--container=distrilockd", "--", "distrilock", *arguments)


def has_waiter(pod: str = "locks-0") -> bool:
    status = attempt(*at_daemon("status", "--json", pod=pod))
    return status.returncode == 0 and json.loads(status.stdout)["waiters_total"] == 1


def kill_container(pod: str, among: str = "containerStatuses") -> None:
    """SIGKILL for its first process ends all others at once, as when memory runs out."""
    (status,) = get("pod", pod)["status"][among]
    tasks = [line.split() for line in output("ctr", "--namespace=k8s.io", "tasks", "list").splitlines()]
    (pid,) = (words[1] for words in tasks if status["containerID"].endswith(words[0]))
    os.kill(int(pid), signal.SIGKILL)


class Chart(TestCase):
    def test_it_passes_helms_lint(self) -> None:
        output("helm", "lint", "--strict", CHART, IMAGE)

    def test_mistaken_values_are_refused(self) -> None:
        self.assertIn("set image.repository", attempt("helm", "template", CHART).stderr)
        for value in ("replicas=2", "access=", "storage.clasName=fast"):
            self.assertIn("schema", attempt("helm", "template", CHART, IMAGE, f"--set={value}").stderr)

    def test_every_value_reaches_a_valid_manifest(self) -> None:
        node = {"matchExpressions": [{"key": "v-affinity", "operator": "Exists"}]}
        values = {
            "image": {"tag": "v-tag"},
            "imagePullSecrets": [{"name": "v-pull"}],
            "tlsSecret": "v-tls",
            "access": '# v-access: "{{ x }}"\n',
            "storage": {"className": "v-class"},
            "extraArgs": ["--allow-host=v-host"],
            "podAnnotations": {"v-annotation": "1"},
            "priorityClassName": "v-priority",
            "nodeSelector": {"v-node": "1"},
            "tolerations": [{"key": "v-taint", "operator": "Exists"}],
            "affinity": {
                "nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [node]}}
            },
        }
        made = output("helm", "template", "other", CHART, IMAGE, "--values=-", stdin=json.dumps(values))
        self.assertEqual(set(re.findall(r"\bv-\w+", made)), set(re.findall(r"\bv-\w+", json.dumps(values))))
        output("kubectl", "create", "--dry-run=server", "--warnings-as-errors", "-f-", stdin=made)

    def test_the_guides_manifests_are_restricted(self) -> None:
        check = ("kubectl", "create", "--dry-run=server", "--warnings-as-errors", "-f-")
        for each in copy.deepcopy(MANIFESTS):
            each["metadata"]["name"] = "other"
            output(*check, stdin=json.dumps(each))
        job = manifest("Job")
        job["spec"]["template"]["spec"]["hostNetwork"] = True
        self.assertIn("violate PodSecurity", attempt(*check, stdin=json.dumps(job)).stderr)


class Replicas(TestCase):
    """Two replicas of `elect`, and the chart's daemon."""

    def setUp(self) -> None:
        self.settle()

    def settle(self) -> None:
        eventually("one replica works, and one waits", lambda: self.works() and has_waiter())

    def works(self) -> bool:
        before = STEPS.stat().st_size
        time.sleep(0.5)
        return STEPS.stat().st_size > before and turns(STEPS)[-1].steps[-1] == "works"

    @contextmanager
    def change_of_leader(self, orderly: bool = True) -> Iterator[Turn]:
        """Yields the leader's turn. Afterwards another turn has begun, and none has overlapped."""
        before, start = turns(STEPS), time.monotonic()
        yield before[-1]
        eventually("the next turn begins", lambda: len(turns(STEPS)) > len(before))
        print(f"the next turn after {time.monotonic() - start:.0f} s", end=" ", flush=True)
        self.settle()
        self.assertEqual(overlaps(STEPS), [])
        self.assertEqual(turns(STEPS)[len(before) - 1].steps[-1] == "ends", orderly)

    def test_a_lock_can_be_taken_as_the_notes_say(self) -> None:
        (command,) = re.findall(r"kubectl exec .*", output("helm", "get", "notes", "locks"))
        output(*shlex.split(command))
        self.assertEqual(attempt(*at_daemon("try", "scheduler")).returncode, 1)

    def test_the_leaders_pod_is_deleted(self) -> None:
        with self.change_of_leader() as leader:
            output("kubectl", "delete", "pod", "--wait=false", leader.pod)

    def test_the_leaders_pod_is_deleted_by_force(self) -> None:
        # The kubelet may or may not give the program time to end.
        leader = turns(STEPS)[-1]
        output("kubectl", "delete", "pod", "--force", "--grace-period=0", leader.pod)
        eventually("another pod works", lambda: turns(STEPS)[-1].pod != leader.pod)
        self.settle()
        self.assertEqual(overlaps(STEPS), [])

    def test_the_leaders_container_is_killed(self) -> None:
        with self.change_of_leader(orderly=False) as leader:
            kill_container(leader.pod)

    def test_the_daemons_pod_is_deleted(self) -> None:
        with self.change_of_leader():
            output("kubectl", "delete", "pod", "--wait=false", "locks-0")

    def test_the_daemons_pod_is_deleted_by_force(self) -> None:
        with self.change_of_leader():
            output("kubectl", "delete", "pod", "--force", "--grace-period=0", "locks-0")

    def test_the_daemons_container_is_killed(self) -> None:
        with self.change_of_leader():
            kill_container("locks-0")
        self.assertIn("killed together with its keeper", output("kubectl", "logs", "locks-0"))

    def test_the_daemon_is_upgraded(self) -> None:
        with self.change_of_leader():
            output("helm", "upgrade", "locks", CHART, IMAGE, "--set=image.tag=next")
        self.assertRegex(get("pod", "locks-0")["spec"]["containers"][0]["image"], ":next$")

    def test_the_daemon_is_drained_and_upgraded(self) -> None:
        with self.change_of_leader():
            self.assertEqual(attempt(*at_daemon("drain", "--wait=1s")).returncode, 1)
            output("kubectl", "wait", "--for=condition=Ready=false", "--timeout=4m", "pod/locks-0")
            output("helm", "upgrade", "locks", CHART, IMAGE, "--set-string=podAnnotations.drained=yes")

    def test_the_replicas_are_upgraded(self) -> None:
        with self.change_of_leader():
            output("kubectl", "set", "image", "deployment/scheduler", f"app={images.REGISTRY}/app:2")
            output("kubectl", "rollout", "status", "deployment/scheduler")
            eventually("the old pods are gone", lambda: len(get("pods", "--selector=app=scheduler")["items"]) == 2)

    def test_fences_continue_after_a_new_installation(self) -> None:
        with self.change_of_leader():
            output("helm", "uninstall", "locks")
            output("helm", "install", "locks", CHART, IMAGE)
            cluster.publish("locks")

    def test_a_second_daemon_grants_nothing_twice(self) -> None:
        output("kubectl", "scale", "statefulset/locks", "--replicas=2")
        self.addCleanup(output, "kubectl", "scale", "statefulset/locks", "--replicas=1")
        eventually("it answers", lambda: attempt(*at_daemon("ping", pod="locks-1")).returncode == 0)
        self.assertEqual(attempt(*at_daemon("try", "scheduler", pod="locks-1")).returncode, 1)
        (found,) = get("endpointslices", "--selector=kubernetes.io/service-name=locks")["items"]
        self.assertEqual([each["targetRef"]["name"] for each in found["endpoints"]], ["locks-0"])


class Others(TestCase):
    def test_the_witness_sees_replicas_that_take_no_lock(self) -> None:
        workload = witnessed("Deployment", "careless")
        workload["metadata"]["name"] = "careless"
        template = workload["spec"]["template"]
        template["metadata"]["labels"] = workload["spec"]["selector"]["matchLabels"] = {"app": "careless"}
        template["spec"]["containers"][0]["command"] = ["sh"]
        apply(workload)
        self.addCleanup(output, "kubectl", "delete", "deployment/careless")
        eventually("their work overlaps", lambda: overlaps(STEPS.parent / "careless"))


class Sidecars(TestCase):
    """Pods with a daemon each, on one claim. One works, and one waits."""

    @classmethod
    def setUpClass(cls) -> None:
        claim = manifest("PersistentVolumeClaim")
        # The guide's volume is on NFS, which this lab does not have.
        os.chown(cluster.volume(claim["spec"]["volumeName"], "ReadWriteMany"), 40800, 40800)
        apply(claim)

    def setUp(self) -> None:
        self.steps = STEPS.parent / self.id()
        job = witnessed("Job", self.steps.name)
        job["spec"]["parallelism"] = 2
        apply(job)
        self.addCleanup(output, "kubectl", "delete", "--cascade=foreground", "job/report")
        eventually("one pod works", lambda: turns(self.steps))
        (self.holder,) = (turn.pod for turn in turns(self.steps))
        pods = {pod["metadata"]["name"] for pod in get("pods", "--selector=job-name=report")["items"]}
        (self.waiter,) = pods - {self.holder}
        eventually("the other waits", lambda: has_waiter(self.waiter))

    def assert_pods_take_turns(self) -> None:
        eventually("another pod works", lambda: len(turns(self.steps)) > 1)
        self.assertEqual((overlaps(self.steps), turns(self.steps)[0].steps[-1]), ([], "ends"))

    def test_the_holders_pod_is_deleted(self) -> None:
        output("kubectl", "delete", "pod", self.holder)
        self.assert_pods_take_turns()

    def test_the_holders_sidecar_is_killed(self) -> None:
        kill_container(self.holder, among="initContainerStatuses")
        eventually("its job is told", lambda: any("stops" in turn.steps for turn in turns(self.steps)))
        output(*at_daemon("try", "another", pod=self.waiter))
        self.assert_pods_take_turns()
