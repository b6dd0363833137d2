"""The manifests of docs/guides/containers.md, and as much of a kubelet as it takes to run them."""

import os
import re
import shlex
import subprocess
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from unittest import TestCase

import yaml
from runtime import TIMEOUT_S, Container, Json, folder

PAGE = (Path(__file__).parents[2] / "docs/guides/containers.md").read_text()


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)


MANIFESTS: list[Json] = [each for block in blocks("yaml") for each in yaml.safe_load_all(block)]


def manifest(kind: str) -> Json:
    (found,) = (each for each in MANIFESTS if each["kind"] == kind)
    return found


def http_status(port: int, path: str) -> int | None:
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status
    except ConnectionError:
        return None


def passes(container: Container, probe: Json) -> bool:
    if "exec" in probe:
        return container.run(*probe["exec"]["command"]).returncode == 0
    return http_status(**probe["httpGet"]) == 200


class Node:
    """Runs pods from the unpacked images. All containers also share the directory /witness."""

    def __init__(self, test: TestCase, scratch: Path, images: dict[str, Path]) -> None:
        self.test, self.scratch, self.images = test, scratch, images
        self.secrets: dict[str, dict[str, str]] = {}
        self.claims: dict[str, Path] = {}
        self.export = folder(scratch, 0o700, 40800, 40800)
        self.witness = folder(scratch, 0o777)
        self.hosts = folder(scratch, 0o755) / "hosts"
        self.hosts.write_text(f"127.0.0.1 localhost {manifest('Service')['metadata']['name']}\n")

    def create_secrets(self, distrilock: Path) -> None:
        """Follows the page's commands."""
        here = folder(self.scratch, 0o700)
        (script,) = blocks("sh")
        for line in script.splitlines():
            match shlex.split(line):
                case ["distrilock", *arguments]:
                    subprocess.run([distrilock, "--quiet", *arguments], cwd=here, check=True)
                case ["kubectl", "create", "secret", "generic", name, *options]:
                    files = [here / option.removeprefix("--from-file=") for option in options]
                    self.secrets[name] = {file.name: file.read_text() for file in files}
                case _:
                    raise AssertionError(f"the test cannot follow this command: {line}")

    def projected(self, files: dict[str, str], mode: int, group: int) -> Path:
        """Files of root, behind symbolic links, in a directory as permissive as the kubelet's."""
        volume = folder(self.scratch, 0o2777, group=group)
        (volume / "..data").symlink_to(folder(volume, 0o2755, group=group).name)
        for name, text in files.items():
            (volume / name).symlink_to(f"..data/{name}")
            (volume / name).write_text(text)
            (volume / name).chmod(mode)
        return volume

    def volume(self, described: Json, group: int) -> Path:
        match described:
            case {"emptyDir": _}:
                return folder(self.scratch, 0o777, group=group)
            case {"persistentVolumeClaim": _}:
                return self.export
            case {"secret": secret}:
                return self.projected(self.secrets[secret["secretName"]], secret.get("defaultMode", 0o644), group)
            case {"configMap": {"name": name}} if name == manifest("ConfigMap")["metadata"]["name"]:
                return self.projected(manifest("ConfigMap")["data"], 0o644, group)
        raise AssertionError(f"the test cannot make this volume: {described}")

    def container(self, described: Json, pod: Json, volumes: dict[str, Path]) -> Container:
        container = Container(self.images[described["image"].removeprefix("registry.example.com/")], self.scratch)
        process = container.spec["process"]
        process["args"] = described.get("command", process["args"]) + described.get("args", [])
        process["env"] += [f"{each['name']}={each['value']}" for each in described.get("env", [])]
        security = pod["securityContext"] | described["securityContext"]
        process["user"] = {
            "uid": security.get("runAsUser", process["user"]["uid"]),
            "gid": security.get("runAsGroup", process["user"]["gid"]),
            "additionalGids": [security["fsGroup"]] if "fsGroup" in security else [],
        }
        for mount in described.get("volumeMounts", []):
            container.mount(volumes[mount["name"]], mount["mountPath"], mount.get("readOnly", False))
        container.mount(self.hosts, "/etc/hosts")
        container.mount(self.witness, "/witness")
        return container

    def start(self, kind: str, own_network: bool = False) -> list[Container]:
        """Starts a pod of the workload, and waits for its probes, without their delays."""
        workload = manifest(kind)["spec"]
        pod = workload["template"]["spec"]
        group = pod["securityContext"].get("fsGroup", 0)
        volumes = {each["name"]: self.volume(each, group) for each in pod["volumes"]}
        for claim in workload.get("volumeClaimTemplates", []):
            name = claim["metadata"]["name"]
            volumes[name] = self.claims.setdefault(name, folder(self.scratch, 0o2775, group=group))
        started: list[Container] = []
        for described in pod.get("initContainers", []) + pod["containers"]:
            container = self.container(described, pod, volumes)
            if started or not own_network:
                container.join_network_of(started[0].pid() if started else os.getpid())
            container.start(self.test)
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                if probe in described:
                    container.until(probe, partial(passes, container, described[probe]))
            started.append(container)
        return started
