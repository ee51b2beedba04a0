"""A cluster of three nodes for the chart's pods, with Services, DNS, NetworkPolicies and local volumes."""

from pathlib import Path

import kubeadm
from nodes import Node, start_nodes
from servers import Processes
from traffic import Api

# A volume is not reused, and all scenarios together claim about 100.
VOLUMES_PER_NODE = 50
# This annotation of a namespace lists the pods that must stay pending.
HELD = "held"
# kubeadm does not cache the cluster's own names, but other installers do.
CACHED_NAMESPACE = "dns-cache"
# The kernel's queue in which the first packet of each connection waits for the NetworkPolicies.
POLICY_QUEUE = 100
COREFILE = f""". {{
    kubernetes cluster.local in-addr.arpa {{
        kubeconfig /shared/admin.conf
        ttl 30
    }}
    cache 30 {CACHED_NAMESPACE}.svc.cluster.local
}}
"""


class Cluster:
    """Keeps its objects in real etcd, so that a fault of stele shows only in the chart's pods."""

    def __init__(self, work: Path, cgroup: Path, version: str) -> None:
        self.processes = Processes(work)
        self.nodes = start_nodes(self.processes, cgroup)
        for node in self.nodes:
            node.install(version)
            for tag in ("latest", "old", "plain"):
                names = f"k8s.test/stele:{tag} docker.io/library/stele:{tag}"
                node.shell(f"ctr --namespace k8s.io images tag {names}")

        first, *others = self.nodes
        self.token = kubeadm.init(first, version)
        for node in others:
            kubeadm.join_worker(node, first)

        first.shell("cp $KUBECONFIG /shared")
        first.write("/etc/Corefile", COREFILE)
        first.start("/shared/coredns", "-conf", "/etc/Corefile")
        for node in self.nodes:
            start_proxy(node)
            self._enforce_policies(node)
            self._create_volumes(node)
        self._refuse_held_pods()

    def connect(self) -> Api:
        return kubeadm.connect(self.nodes[0], self.token)

    def _enforce_policies(self, node: Node) -> None:
        """The controller finds the API server only as a pod does."""
        account = "/var/run/secrets/kubernetes.io/serviceaccount"
        files = f"mkdir -p {account}; cp /etc/kubernetes/pki/ca.crt {account}; cat >{account}/token"
        node.shell(files, text=self.token)
        node.start(
            "env",
            f"KUBERNETES_SERVICE_HOST={self.nodes[0].address}",
            f"KUBERNETES_SERVICE_PORT={kubeadm.API_PORT}",
            "/shared/kube-network-policies",
            "--disable-nri",
            "--netfilter-bug-1766-fix=false",
            f"--nfqueue-id={POLICY_QUEUE}",
        )
        # The controller's own rules need CONFIG_NFT_QUEUE, which some kernels lack.
        to_controller = f"--jump NFQUEUE --queue-num {POLICY_QUEUE}"
        node.shell(f"iptables --wait --append FORWARD -m conntrack --ctstate NEW {to_controller}")

    def _create_volumes(self, node: Node) -> None:
        """They belong to root, so a pod can write only if the kubelet applies its fsGroup."""
        api = self.connect()
        on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node.name]}
        affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}}
        for number in range(VOLUMES_PER_NODE):
            name = f"{node.name}-{number}"
            (node.root / "volumes" / name).mkdir(parents=True)
            spec = {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "8Gi"},
                "local": {"path": f"/volumes/{name}"},
                "nodeAffinity": affinity,
            }
            api.ensure("/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": spec})

    def _refuse_held_pods(self) -> None:
        """The scheduler retries a refused binding within ten seconds."""
        bindings = {
            "apiGroups": [""],
            "apiVersions": ["v1"],
            "operations": ["CREATE"],
            "resources": ["pods/binding"],
        }
        held = f"namespaceObject.metadata.?annotations.?{HELD}.orValue('').split(',')"
        specs = {
            "validatingadmissionpolicies": {
                "matchConstraints": {"resourceRules": [bindings]},
                "validations": [{"expression": f"!(request.name in {held})"}],
            },
            "validatingadmissionpolicybindings": {
                "policyName": HELD,
                "validationActions": ["Deny"],
            },
        }
        for kind, spec in specs.items():
            path = f"/apis/admissionregistration.k8s.io/v1/{kind}"
            self.connect().ensure(path, {"metadata": {"name": HELD}, "spec": spec})


def start_proxy(node: Node) -> None:
    node.start(
        "kube-proxy",
        "--kubeconfig=/shared/admin.conf",
        f"--oom-score-adj={kubeadm.own_oom_score()}",
        # The size of this table belongs to the host.
        "--conntrack-max-per-core=0",
    )
