"""Runs kubeadm's commands on the nodes, with the settings that nodes made of namespaces need."""

import json
from pathlib import Path

from nodes import Node
from traffic import Api

API_PORT = 6443
KUBELET_SYNC_SECONDS = 10
API_VERSION = "kubeadm.k8s.io/v1beta4"
# A node has no cgroup controllers, and cannot read the kernel's configuration.
IGNORED_CHECKS = "--ignore-preflight-errors=SystemVerification"


def init(node: Node, version: str, further_yaml: str = "") -> str:
    """Creates a cluster, and returns an administrator's token. The YAML extends its configuration."""
    registration = {
        "apiVersion": API_VERSION,
        "kind": "InitConfiguration",
        "nodeRegistration": {"taints": []},
    }
    cluster = [
        f"apiVersion: {API_VERSION}",
        "kind: ClusterConfiguration",
        f"kubernetesVersion: v{version}",
        f"controlPlaneEndpoint: {node.address}:{API_PORT}",
        "imageRepository: k8s.test",
        # The objects of writers.py must outlast the run.
        "apiServer: {extraArgs: [{name: event-ttl, value: 24h}]}",
        "dns: {disabled: true}",
        "proxy: {disabled: true}",
        further_yaml,
    ]
    documents = ["\n".join(cluster), json.dumps(registration), json.dumps(kubelet_settings(node))]
    node.write("/root/init.yaml", "\n---\n".join(documents))
    node.shell(f"kubeadm init --config init.yaml {IGNORED_CHECKS}")

    node.shell("kubectl create serviceaccount test")
    binding = "--clusterrole cluster-admin --serviceaccount default:test"
    node.shell(f"kubectl create clusterrolebinding test {binding}")
    return node.shell("kubectl create token test --duration 24h").strip()


def kubelet_settings(name_server: Node) -> dict[str, object]:
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "clusterDNS": [name_server.address],
        "cgroupDriver": "cgroupfs",
        "cgroupsPerQOS": False,
        "enforceNodeAllocatable": ["none"],
        "protectKernelDefaults": True,
        "oomScoreAdj": own_oom_score(),
        # The host's swap and the fill of its disk must not matter.
        "failSwapOn": False,
        "localStorageCapacityIsolation": False,
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"nodefs.available": "0%"},
    }


def own_oom_score() -> int:
    """In a container, not even root may lower this score."""
    return int(Path("/proc/self/oom_score_adj").read_text())


def join_worker(node: Node, first: Node) -> None:
    command = first.shell("kubeadm token create --print-join-command").strip()
    node.shell(f"{command} {IGNORED_CHECKS}")


def join_control_plane(node: Node, first: Node) -> None:
    uploaded = first.shell("kubeadm init phase upload-certs --upload-certs --config init.yaml")
    key = uploaded.split()[-1]
    command = first.shell(f"kubeadm token create --print-join-command --certificate-key {key}")
    node.shell(f"{command.strip()} {IGNORED_CHECKS}")


def run_pod(node: Node, first: Node) -> None:
    """A new kubelet reports Ready early, but starts no container until it has listed the services."""
    overrides = json.dumps({"spec": {"nodeName": node.name}})
    script = f"""
        image=$(kubeadm config images list --config init.yaml | grep /pause:)
        kubectl run probe --image "$image" --restart Never --overrides '{overrides}' -- -v
        kubectl wait pod/probe --for jsonpath=.status.phase=Succeeded --timeout 2m
        kubectl delete pod probe
    """
    first.shell(script)


def upgrade(node: Node, version: str, is_first: bool) -> None:
    node.install(version)
    action = f"apply --yes v{version}" if is_first else "node"
    # These two checks fail in a cluster without CoreDNS.
    ignored = f"{IGNORED_CHECKS},CoreDNSUnsupportedPlugins,CoreDNSMigration"
    node.shell(f"kubeadm upgrade {action} {ignored}")

    # A new kubelet may replace the static pods, and then reports them as not ready.
    node.shell("systemctl restart kubelet")
    script = f"""
        kubectl wait node/{node.name} --for jsonpath=.status.nodeInfo.kubeletVersion=v{version}
        sleep {KUBELET_SYNC_SECONDS}
        kubectl wait nodes,pods --namespace kube-system --selector '!job-name' --for condition=Ready
    """
    node.eventually(lambda: node.shell(script))


def reset(node: Node) -> None:
    node.shell("kubeadm reset --force")


def connect(node: Node, token: str) -> Api:
    return Api(API_PORT, node.root / "etc/kubernetes/pki/ca.crt", token, host=node.address)
