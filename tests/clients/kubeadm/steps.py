"""The life of a cluster. Each function runs one section of the manual's page, and checks the result."""

import json
import re
import shutil
import time
from pathlib import Path

import kubeadm
from nodes import Node
from servers import Failure
from writers import Writers

PAGE = Path(__file__).resolve().parents[3] / "docs/operate/kubeadm.md"
CERTIFICATES = ("server", "peer", "healthcheck-client")
# Ten election timeouts, and one write that times out.
MAX_PAUSE_SECONDS = 15


def new_cluster(nodes: list[Node], version: str) -> None:
    """Leaves the nodes empty again."""
    (configuration,) = blocks("A new cluster")
    writers = create(nodes, version, configuration)
    writers.check(nodes)
    require_program(nodes, "stele")

    for node in reversed(nodes):
        kubeadm.reset(node)
        if left := list((node.root / "var/lib/etcd").iterdir()):
            raise Failure(f"kubeadm reset has left {left}")


def create(nodes: list[Node], version: str, configuration: str = "") -> Writers:
    for node in nodes:
        node.install(version)
    token = kubeadm.init(nodes[0], version, configuration)
    for node in nodes[1:]:
        kubeadm.join_control_plane(node, nodes[0])
    return Writers(nodes, token)


def move(nodes: list[Node], writers: Writers, sets_etcd_local: bool) -> None:
    configure, check, stop, start, clean = blocks("Move from etcd")
    require_program(nodes, "etcd")
    with writers:
        if sets_etcd_local:
            paste(nodes[0], configure)
        for node in nodes:
            paste(node, check)
        undo_failed_starts(nodes, stop, start)
        replace_members(nodes, writers, stop, start)

    require_program(nodes, "stele")
    for node in nodes:
        paste(node, clean)
        if (node.root / "var/lib/etcd/member.before-stele").exists():
            raise Failure(f"{node.name} still has etcd's files")


def undo_failed_starts(nodes: list[Node], stop: str, start: str) -> None:
    """The way out must work before and after the import."""
    (undo,) = blocks("If stele does not start")
    for attempt in ("set_image $repository/etcd:missing && start_pod etcd", start):
        for script in (stop, attempt, undo):
            paste(nodes[-1], script)
        require_program(nodes, "etcd")


def replace_members(nodes: list[Node], writers: Writers, stop: str, start: str) -> None:
    """The two other members must have a quorum whenever the page stops one."""
    begun = time.monotonic()
    for node in nodes:
        paste(node, stop)
        writers.check([other for other in nodes if other != node])
        paste(node, start)
    writers.check(nodes)

    pause = writers.longest_pause_since(begun)
    if pause > MAX_PAUSE_SECONDS:
        raise Failure(f"no API server has taken a write for {pause:.0f} s")


def rejoin(nodes: list[Node], writers: Writers) -> None:
    *others, last = nodes
    with writers:
        kubeadm.reset(last)
        others[0].shell(f"kubectl delete node {last.name}")
        writers.check(others)
        require_program(others, "stele")

        kubeadm.join_control_plane(last, others[0])
        kubeadm.run_pod(last, others[0])
        writers.check(nodes)
    require_program(nodes, "stele")


def upgrade(nodes: list[Node], writers: Writers, version: str) -> None:
    with writers:
        for node in nodes:
            nodes[0].shell("kubectl wait nodes --all --for condition=Ready --timeout 2m")
            before = certificates(node)
            kubeadm.upgrade(node, version, is_first=node == nodes[0])
            after = certificates(node)
            if stale := [name for name in CERTIFICATES if before[name] == after[name]]:
                raise Failure(f"the upgrade of {node.name} has not renewed {stale}")
            writers.check(nodes)

    require_program(nodes, "stele")
    for node in nodes:
        require_served_certificates(node)
        served = kubeadm.connect(node, writers.token).require("GET", "/version")["gitVersion"]
        if served != f"v{version}":
            raise Failure(f"{node.name} runs Kubernetes {served}")


def certificates(node: Node) -> dict[str, str]:
    folder = node.root / "etc/kubernetes/pki/etcd"
    return {name: (folder / f"{name}.crt").read_text() for name in CERTIFICATES}


def require_served_certificates(node: Node) -> None:
    login = "-cert $ETCDCTL_CERT -key $ETCDCTL_KEY"
    for name, port in (("server", 2379), ("peer", 2380)):
        handshake = paste(node, f"openssl s_client {login} -connect {node.address}:{port}")
        if certificates(node)[name] not in handshake:
            raise Failure(f"{node.name} serves an old certificate on port {port}")


def restore(nodes: list[Node], writers: Writers) -> None:
    save, stop, start, check = blocks("Restore a snapshot")
    saved = writers.names_on(nodes[0])
    acknowledged = writers.acknowledged.copy()
    paste(nodes[0], save)
    for node in nodes[1:]:
        shutil.copy(nodes[0].root / "root/backup.db", node.root / "root")
    writers.check(nodes)

    # Pasted too early or without the file, the restore must leave the data in place.
    refused = f"! {{ {start} }} && test -e /var/lib/etcd/member/FORMAT"
    paste(nodes[0], refused)
    for node in nodes:
        paste(node, stop)
    paste(nodes[0], f"cd /tmp\n{refused}")

    for script in (start, check):
        for node in nodes:
            paste(node, script)

    undone = writers.acknowledged.keys() - acknowledged.keys()
    writers.acknowledged = acknowledged
    writers.check(nodes)
    for node in nodes:
        found = writers.names_on(node)
        if found & undone or saved - found:
            raise Failure(f"{node.name} does not have the objects of the snapshot")
    require_program(nodes, "stele")


def go_back(nodes: list[Node], writers: Writers) -> None:
    configure, stop, start = blocks("The way back")
    with writers:
        paste(nodes[0], configure)
        replace_members(nodes, writers, stop, start)
    require_program(nodes, "etcd")


def require_program(nodes: list[Node], expected: str) -> None:
    """Exactly these nodes must be the members, vote, have equal data and run that program."""
    login = "--cacert $ETCDCTL_CACERT --cert $ETCDCTL_CERT --key $ETCDCTL_KEY"
    url = "https://127.0.0.1:2379/v3/cluster/member/list"
    members = json.loads(paste(nodes[0], f"curl -sf {login} --data {{}} {url}"))["members"]
    voters = sorted(member["name"] for member in members if not member.get("isLearner"))
    if len(members) != len(nodes) or voters != [node.name for node in nodes]:
        raise Failure(f"the members are {members}")

    paste(nodes[0], "stele check cluster")
    for node in nodes:
        metrics = node.shell("curl -sf http://127.0.0.1:2381/metrics")
        found = "stele" if "\nstele_" in metrics else "etcd"
        if found != expected:
            raise Failure(f"{node.name} runs {found}, not {expected}")


def paste(node: Node, script: str) -> str:
    """Runs a script in a shell that was prepared as the page says."""
    (preamble,) = blocks("Prepare the nodes")
    return node.shell(preamble + script)


def blocks(heading: str) -> list[str]:
    """The code blocks of one section of the page."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^```\w+\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
