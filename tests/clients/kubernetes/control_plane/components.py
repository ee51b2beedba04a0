"""Runs the controller manager, the scheduler and kwok, and restarts them as a kubelet would.

None of them listens on a port. They all use the administrator's token.
"""

import json
import re
from collections import Counter
from functools import partial
from pathlib import Path

from servers import Processes
from target import Target
from worker import Worker

NODES = 10
LOST_LEADERSHIP = re.compile(rb"leaderelection lost", re.IGNORECASE)


class Components(Worker):
    """Owns the three processes. They end with this thread."""

    def __init__(self, target: Target, kwok: Path) -> None:
        super().__init__(pause_seconds=1)
        self.processes = Processes(target.work)
        self.commands = commands(target, kwok)
        self.lost_leaderships: Counter[str] = Counter()
        self.other_exits: Counter[str] = Counter()

    def run(self) -> None:
        try:
            super().run()
        finally:
            self.processes.kill_all()

    def step(self) -> None:
        for name, command in self.commands.items():
            process = self.processes.running.get(name)
            if process is None:
                self.processes.start(name, command)
            elif process.poll() is not None:
                self._count_exit(name)
                self.processes.start(name, command)

    def _count_exit(self, name: str) -> None:
        # The log covers all earlier processes of this name too.
        log = (self.processes.work / f"{name}.log").read_bytes()
        losses = len(LOST_LEADERSHIP.findall(log))
        if losses > self.lost_leaderships[name]:
            self.lost_leaderships[name] = losses
        else:
            self.other_exits[name] += 1


def create_nodes(target: Target) -> None:
    """Registers the nodes. kwok then makes them ready and renews their leases."""
    api = target.connect()
    for number in range(NODES):
        node = {"metadata": {"name": f"node-{number}"}}
        target.processes.retry(partial(api.ensure, "/api/v1/nodes", node))


def commands(target: Target, kwok: Path) -> dict[str, list[str]]:
    binaries = Path(target.apiserver).parent
    kubeconfig = f"--kubeconfig={write_kubeconfig(target)}"
    shared = [kubeconfig, "--leader-elect=true", "--secure-port=0"]
    return {
        "kube-controller-manager": [
            str(binaries / "kube-controller-manager"),
            *shared,
            # It creates this folder, by default below /usr.
            f"--flex-volume-plugin-dir={target.work / 'volume-plugins'}",
        ],
        "kube-scheduler": [str(binaries / "kube-scheduler"), *shared],
        "kwok": [
            "env",
            # Keeps kwok from loading the user's own configuration.
            f"KWOK_WORKDIR={target.work}",
            str(kwok / "kwok"),
            kubeconfig,
            f"--config={kwok / 'stages.yaml'}",
            "--manage-all-nodes=true",
            "--node-ip=127.0.0.1",
            "--cidr=127.1.0.0/16",
            # The kubelet's default.
            "--node-lease-duration-seconds=40",
        ],
    }


def write_kubeconfig(target: Target) -> Path:
    cluster = {
        "server": f"https://127.0.0.1:{target.port}",
        "certificate-authority": str(target.work / "apiserver.crt"),
    }
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": target.token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "current-context": "test",
    }
    path = target.work / "kubeconfig.json"
    path.write_text(json.dumps(config))
    return path
