"""A Kubernetes of one node, in the namespaces that `isolate` has prepared."""

import json
import os
import secrets
import socket
import struct
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

Json = dict[str, Any]
LAB = Path(os.environ["LAB"])
TIMEOUT_S = 300
NAMESPACE = "lab"
NODE = "localhost"
BRIDGE = "10.85.0.1"
PAUSE = "registry.example.com/pause:1"
LOGS = Path("/var/log")

servers: dict[str, subprocess.Popen[bytes]] = {}


def attempt(*command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S, cwd=LAB, check=False)


def output(*command: str | Path, stdin: str = "") -> str:
    """What a command prints. It has to succeed."""
    result = attempt(*command, stdin=stdin)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout


def apply(*manifests: Json) -> None:
    """PodSecurity only warns of a workload whose pods it would refuse."""
    listed = {"apiVersion": "v1", "kind": "List", "items": manifests}
    output("kubectl", "apply", "--warnings-as-errors", "--validate=strict", "-f-", stdin=json.dumps(listed))


def get(*what: str) -> Json:
    found: Json = json.loads(output("kubectl", "get", "--output=json", *what))
    return found


def eventually(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        for name, server in servers.items():
            assert server.poll() is None, f"{name} has ended:\n{(LOGS / name).read_text()[-3000:]}"
        assert time.monotonic() < deadline, f"never happened: {what}\n{diagnosis()}"
        time.sleep(0.5)


def diagnosis() -> str:
    logs = [f"{log}:\n{log.read_text()[-1500:]}" for log in [LOGS / "kubelet", *LOGS.glob("pods/*/*/*.log")]]
    return "\n".join([attempt("kubectl", "get", "pods,pvc,events").stdout, *logs])


def serve(*command: str) -> None:
    """Starts a server, in place of an earlier one of that name."""
    if earlier := servers.get(command[0]):
        earlier.kill()
        earlier.wait()
    with (LOGS / command[0]).open("w") as log:
        servers[command[0]] = subprocess.Popen(command, cwd=LAB, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def stop() -> None:
    for server in servers.values():
        server.kill()
        server.wait()


def written(name: str, content: str | Json) -> Path:
    path = LAB / name
    path.parent.mkdir(exist_ok=True)
    path.write_text(content if isinstance(content, str) else json.dumps(content))
    return path


def start_control_plane() -> None:
    token = secrets.token_hex()
    written("tokens", f"{token},admin,admin,system:masters\n").chmod(0o600)
    output("openssl", "genrsa", "-out", "accounts.key", "2048")
    cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": f"{LAB}/api/apiserver.crt"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "lab", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "admin", "namespace": NAMESPACE}}],
        "current-context": "lab",
    }
    written(".kube/config", config).chmod(0o600)
    serve("etcd", "--data-dir=/var/lib/etcd")
    serve(
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        "--bind-address=127.0.0.1",
        "--advertise-address=127.0.0.1",
        "--endpoint-reconciler-type=none",
        "--cert-dir=api",
        "--token-auth-file=tokens",
        "--authorization-mode=RBAC",
        "--service-cluster-ip-range=10.96.0.0/24",
        "--service-account-issuer=lab",
        "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key",
    )
    eventually("the API server is ready", lambda: attempt("kubectl", "get", "--raw=/readyz").returncode == 0)
    common = ("--kubeconfig=.kube/config", "--leader-elect=false", "--secure-port=0")
    serve(
        "kube-controller-manager", *common, "--root-ca-file=api/apiserver.crt", f"--flex-volume-plugin-dir={LAB}/flex"
    )
    serve("kube-scheduler", *common)


def forward_on_bridge() -> None:
    """Services need it. /proc/sys is read-only, and ip(8) cannot set this attribute of a link."""
    rtm_setlink, request_and_ack, ifla_af_spec, ifla_inet_conf, devconf_forwarding = 19, 5, 26, 1, 1
    attribute = struct.pack("I", 1)
    for kind in (devconf_forwarding, ifla_inet_conf, socket.AF_INET, ifla_af_spec):
        attribute = struct.pack("HH", 4 + len(attribute), kind) + attribute
    link = struct.pack("BxHiII", 0, 0, socket.if_nametoindex("pods"), 0, 0) + attribute
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        kernel.send(struct.pack("IHHII", 16 + len(link), rtm_setlink, request_and_ack, 1, 0) + link)
        (error,) = struct.unpack_from("i", kernel.recv(4096), 16)
    assert error == 0, os.strerror(-error)


def start_runtime() -> None:
    forward_on_bridge()
    ipam = {"type": "host-local", "subnet": "10.85.0.0/24", "routes": [{"dst": "10.96.0.0/24"}]}
    # With isGateway, the plugin would write a sysctl.
    bridge = {"type": "bridge", "bridge": "pods", "ipam": ipam}
    written("cni/pods.conflist", {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]})
    # With this option, runc does without the control groups that it cannot write.
    written("runc", '#!/bin/sh\nexec runc --rootless=true "$@"\n').chmod(0o755)
    config = f"""
        version = 2
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{PAUSE}"
        disable_cgroup = true
        disable_apparmor = true
        restrict_oom_score_adj = true
        cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{LAB}/cni"}}
        [plugins."io.containerd.grpc.v1.cri".containerd]
        snapshotter = "native"
        [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
        runtime_type = "io.containerd.runc.v2"
        options = {{BinaryName = "{LAB}/runc"}}
    """
    serve("containerd", f"--config={written('containerd.toml', config)}")
    eventually("containerd answers", lambda: attempt("ctr", "version").returncode == 0)


def start_node() -> None:
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": "127.0.0.1",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "cgroupsPerQOS": False,
        "enforceNodeAllocatable": [],
        "failSwapOn": False,
        "protectKernelDefaults": True,
        "makeIPTablesUtilChains": False,
        "oomScoreAdj": 0,
        "evictionHard": {"memory.available": "0%"},
        "imageGCHighThresholdPercent": 100,
        "volumePluginDir": f"{LAB}/flex",
        "clusterDNS": [BRIDGE],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
    }
    node = ("--kubeconfig=.kube/config", f"--hostname-override={NODE}")
    serve("kubelet", *node, f"--node-ip={BRIDGE}", f"--config={written('kubelet.json', kubelet)}")
    # The zeros and the last option keep it from writing sysctls.
    serve(
        "kube-proxy",
        *node,
        "--proxy-mode=iptables",
        "--healthz-bind-address=127.0.0.1",
        "--oom-score-adj=0",
        "--conntrack-max-per-core=0",
        "--conntrack-tcp-timeout-established=0",
        "--conntrack-tcp-timeout-close-wait=0",
        "--iptables-localhost-nodeports=false",
    )
    labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
    apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE, "labels": labels}})
    eventually("pods can be made", lambda: attempt("kubectl", "get", "serviceaccount/default").returncode == 0)


def publish(service: str) -> None:
    """dnsmasq stands in for the cluster's DNS. Pods find the name through their search domains."""
    address = get("service", service)["spec"]["clusterIP"]
    record = f"--host-record={service}.{NAMESPACE}.svc.cluster.local,{address}"
    alone = ("--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/")
    serve("dnsmasq", "--no-daemon", *alone, "--bind-interfaces", f"--listen-address={BRIDGE}", record)


def volume(claim: str, access: str = "ReadWriteOnce") -> Path:
    """Makes a local volume for a claim, and returns its directory."""
    folder = LAB / "volumes" / claim
    folder.mkdir(parents=True)
    here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}]}
    spec = {
        "capacity": {"storage": "1Gi"},
        "accessModes": [access],
        "claimRef": {"namespace": NAMESPACE, "name": claim},
        "local": {"path": str(folder)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}},
    }
    apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": claim}, "spec": spec})
    return folder
