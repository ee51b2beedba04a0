"""Three machines for Kubernetes, each made of namespaces and running its own containerd.

They share a bridge with this process, and the folder /shared. setup.sh provides their programs and
images, and node/boot.sh their files.
"""

import json
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from servers import Failure, NotYet, Processes

BOOT = Path(__file__).parent / "node/boot.sh"
NUMBERS = (1, 2, 3)
GATEWAY = "10.0.0.254"
NAMESPACES = ["--mount", "--net", "--pid", "--uts", "--ipc", "--cgroup"]
ENVIRONMENT = [
    "env",
    "--ignore-environment",
    "PATH=/opt/bin:/opt/release/bin:/usr/sbin:/usr/bin",
    "HOME=/root",
    "KUBECONFIG=/etc/kubernetes/admin.conf",
]
# The longest command is an upgrade, which replaces four pods in turn.
COMMAND_SECONDS = 900

T = TypeVar("T")


def run(*command: str | Path, text: str = "") -> str:
    """Runs a command with `text` as its input, and returns its output."""
    limited = ["timeout", "--verbose", str(COMMAND_SECONDS), *command]
    result = subprocess.run(limited, input=text, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        words = " ".join(str(word) for word in command)
        raise Failure(f"{words[-1000:]}: {result.stdout[-2000:]}{result.stderr.strip()}")
    return result.stdout


class Node:
    def __init__(self, processes: Processes, cgroup: Path, number: int) -> None:
        self.processes = processes
        self.number = number
        self.name = f"cp{number}"
        self.address = f"10.0.0.{number}"
        self.root = processes.work / self.name
        self.cgroup = cgroup / self.name

        self.root.mkdir()
        self.cgroup.mkdir()
        boot = [*ENVIRONMENT, str(BOOT), str(processes.work), self.name]
        processes.start(self.name, self._in_cgroup("unshare", *NAMESPACES, "--kill-child", *boot))
        self.init_pid = processes.retry(self._find_init)
        self._connect()
        self.shell("ctr --namespace k8s.io images import /shared/images.tar")

    def shell(self, script: str, text: str = "") -> str:
        """Runs a script as the node's root, and returns its output. The first failure ends it."""
        return run(*self._inside("bash", "-euo", "pipefail", "-c", f"cd\n{script}"), text=text)

    def eventually(self, check: Callable[[], T]) -> T:
        """Repeats a check that can fail while this node's pods restart."""

        def attempt() -> T:
            try:
                return check()
            except Failure as failure:
                raise NotYet(failure) from None

        return self.processes.retry(attempt)

    def start(self, *command: str) -> None:
        """Starts a server that must run until the test ends."""
        self.processes.start(f"{self.name}.{Path(command[0]).name}", self._inside(*command))

    def write(self, path: str, text: str) -> None:
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def install(self, version: str) -> None:
        """Replaces kubeadm, kubectl and the kubelet. A running kubelet continues."""
        self.shell(f"ln -sfn /opt/kubernetes/nodes-{version} /opt/release")

    def _inside(self, *command: str) -> list[str]:
        enter = ["nsenter", f"--target={self.init_pid}", *NAMESPACES]
        return self._in_cgroup(*enter, *ENVIRONMENT, *command)

    def _in_cgroup(self, *command: str) -> list[str]:
        return ["sh", "-c", 'echo 0 >"$0/cgroup.procs" && exec "$@"', str(self.cgroup), *command]

    def _find_init(self) -> int:
        log = self.root / "var/log/containerd.log"
        if not log.exists() or "successfully booted" not in log.read_text():
            raise NotYet(f"the containerd of {self.name} has not started")
        return int(run("pgrep", "--parent", str(self.processes.running[self.name].pid)))

    def _connect(self) -> None:
        peer = ["peer", "name", "eth0", "netns", str(self.init_pid)]
        run("ip", "link", "add", self.name, "up", "master", "nodes", "type", "veth", *peer)
        settings = [
            "link set lo up",
            "link set eth0 up",
            f"address add {self.address}/24 dev eth0",
            f"route add default via {GATEWAY}",
        ]
        for other in NUMBERS:
            if other != self.number:
                settings.append(f"route add 10.244.{other}.0/24 via 10.0.0.{other}")
        self.shell("ip -batch -", text="\n".join(settings))

        addresses = {
            "type": "host-local",
            "subnet": f"10.244.{self.number}.0/24",
            "routes": [{"dst": "0.0.0.0/0"}],
        }
        network = {"cniVersion": "0.4.0", "name": "pods", "type": "ptp", "ipam": addresses}
        self.write("/etc/cni/net.d/pods.conf", json.dumps(network))


def start_nodes(processes: Processes, cgroup: Path) -> list[Node]:
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "nodes", "up", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/24", "dev", "nodes")
    return [Node(processes, cgroup, number) for number in NUMBERS]
