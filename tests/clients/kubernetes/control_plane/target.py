"""The system under test: three members of etcd or of stele, and one kube-apiserver."""

import argparse
from collections.abc import Sequence
from pathlib import Path

from servers import MEMBERS, Cluster, Processes, start_apiserver
from traffic import Api, connect

KINDS = ("etcd", "stele")
PORTS = 2 * len(MEMBERS) + 1


class Target:
    """Each kind has its own folder and ports, so both can run at once."""

    def __init__(self, kind: str, options: argparse.Namespace) -> None:
        self.kind = kind
        self.work: Path = options.work / kind
        self.work.mkdir()
        self.processes = Processes(self.work)
        self.apiserver: str = options.apiserver
        first_port: int = options.first_port + PORTS * KINDS.index(kind)
        self.port = first_port + PORTS - 1
        self.token = ""
        # The value of --initial-cluster-state that each server's manual recommends.
        self.cluster_state = "auto" if kind == "stele" else "new"

        binaries = {"etcd": options.etcd, "stele": options.stele}
        self.cluster = Cluster(self.processes, binaries, options.etcdctl, first_port)
        self.cluster.kinds = [kind for _ in MEMBERS]
        # kubeadm sets this.
        self.cluster.options.append("--watch-progress-notify-interval=5s")
        if kind == "stele":
            self.cluster.options += options.stele_option

    def start(self, apiserver_options: Sequence[str] = ()) -> None:
        self.cluster.start(self.cluster_state)
        self.token = start_apiserver(
            self.processes, self.apiserver, self.cluster, self.port, apiserver_options
        )

    def connect(self) -> Api:
        return connect(self.processes, self.port, self.token)
