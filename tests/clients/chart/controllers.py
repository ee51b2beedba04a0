"""Starts the API server and the controllers that act on the chart's objects."""

import json
from pathlib import Path

from servers import Cluster, NotYet, Processes, start_apiserver
from traffic import Api

# The run has a network of its own, so all ports are free.
STORE_PORT = 12000
API_PORT = 6443
CONTROLLERS = "statefulset,job,disruption,garbagecollector,serviceaccount,pvc-protection"


class ControlPlane:
    """Keeps its objects in real etcd, so that a fault of stele shows only in the chart's pods."""

    def __init__(self, work: Path, reference: Path, apiserver: Path) -> None:
        self.work = work
        self.processes = Processes(work)
        binaries = {"etcd": str(reference / "etcd")}
        store = Cluster(self.processes, binaries, str(reference / "etcdctl"), STORE_PORT)
        store.options.append("--unsafe-no-fsync")
        store.start()

        self.token = start_apiserver(self.processes, str(apiserver), store, API_PORT)
        self.processes.retry(self._require_serving)

        command = [
            str(apiserver.parent / "kube-controller-manager"),
            f"--kubeconfig={self._write_kubeconfig()}",
            f"--controllers={CONTROLLERS}",
            "--leader-elect=false",
            "--secure-port=0",
        ]
        self.processes.start("kube-controller-manager", command)

    def connect(self) -> Api:
        return Api(API_PORT, self.work / "apiserver.crt", self.token)

    def _require_serving(self) -> None:
        """The controller manager exits if the API server stays unready for ten seconds."""
        try:
            status = self.connect().open("GET", "/readyz").status
        except OSError as error:
            raise NotYet(f"the API server does not answer: {error}") from None
        if status != 200:
            raise NotYet(f"the API server's /readyz returns {status}")

    def _write_kubeconfig(self) -> Path:
        cluster = {
            "server": f"https://127.0.0.1:{API_PORT}",
            "certificate-authority": str(self.work / "apiserver.crt"),
        }
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        path = self.work / "kubeconfig.json"
        path.touch(mode=0o600)
        path.write_text(json.dumps(config))
        return path
