"""Writes objects through a real kube-apiserver, and saves the bytes that it stores in etcd.

`make kubernetes-samples` runs this. The result is a JSON list, compressed with gzip. Each sample has
its kind, its stored value, the time of writing, and the names in it that the load varies.
"""

import argparse
import base64
import gzip
import json
import re
import subprocess
import tempfile
import time
from pathlib import Path

import objects
from objects import Names, Object
from servers import Cluster, Failure, NotYet, Processes, start_apiserver
from traffic import Api

CORE = "/api/v1/namespaces/default"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
# Environment variables of the main container, and whether there is a sidecar: 10 to 20 KB.
PODS = [(n, False) for n in (16, 22, 28, 36, 56, 80)] + [(n, True) for n in (6, 12, 24, 36, 45, 60)]
# The names that kube-apiserver chooses itself: the uid, and the end of a volume's name.
CHOSEN = re.compile(rb"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|(?<=kube-api-access-)\w{5}")


class Recorder:
    """Writes objects under the names of the components that write them in a cluster."""

    def __init__(self, api: Api, cluster: Cluster) -> None:
        self.api = api
        self.cluster = cluster
        self.samples: list[Object] = []

    def write(self, method: str, path: str, manager: str, body: Object) -> Object:
        media = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = self.api.headers | {"Content-Type": media}
        try:
            self.api.connection.request(method, f"{path}?fieldManager={manager}", json.dumps(body), headers)
            response = self.api.connection.getresponse()
            text = response.read()
        except OSError as error:
            self.api.connection.close()
            raise NotYet(f"{method} {path}: {error!r}") from None
        if response.status >= 300:
            raise NotYet(f"{method} {path}: {response.status} {text!r}")
        stored: Object = json.loads(text)
        return stored

    def pod(self, names: Names, variables: int, has_sidecar: bool) -> None:
        body = objects.pod(names, variables, has_sidecar)
        stored = self.write("POST", f"{CORE}/pods", "kube-controller-manager", body)
        name = stored["metadata"]["name"]
        path = f"{CORE}/pods/{name}"
        binding = {"metadata": {"name": name}, "target": {"kind": "Node", "name": names.node()}}
        self.write("POST", f"{path}/binding", "kube-scheduler", binding)
        network = {"metadata": {"annotations": objects.network_annotations(names)}}
        self.write("PATCH", f"{path}/status", "calico", network)
        self.write("PATCH", f"{path}/status", "kubelet", {"status": objects.pod_status(names, stored)})
        self.save("pod", f"pods/default/{name}", names)

    def create(self, kind: str, path: str, folder: str, names: Names, body: Object) -> None:
        stored = self.write("POST", path, "kubelet", body)
        self.save(kind, f"{folder}/{stored['metadata']['name']}", names)

    def save(self, kind: str, key: str, names: Names) -> None:
        command = [self.cluster.etcdctl, f"--endpoints={self.cluster.client_urls[0]}", "--write-out=json"]
        answer = json.loads(subprocess.check_output([*command, "get", f"/registry/{key}"]))
        encoded = answer["kvs"][0]["value"]
        value = base64.b64decode(encoded)
        found = {name for name in names.made if name.encode() in value}
        found |= {name.decode() for name in CHOSEN.findall(value)}
        self.samples.append({"kind": kind, "time": int(time.time()), "names": sorted(found), "value": encoded})
        print(f"{kind}: {len(value)} bytes")


def record(recorder: Recorder, processes: Processes) -> None:
    # Pods need this account. It can be written once kube-apiserver has created its namespaces.
    account = {"metadata": {"name": "default"}}
    processes.retry(lambda: recorder.write("POST", f"{CORE}/serviceaccounts", "samples", account))
    for seed, (variables, has_sidecar) in enumerate(PODS):
        recorder.pod(Names(seed), variables, has_sidecar)
    names = Names(100)
    recorder.create("node", "/api/v1/nodes", "minions", names, objects.node(names))
    names = Names(200)
    recorder.create("lease", LEASES, "leases/kube-node-lease", names, objects.lease(names))
    for seed, reason in enumerate(("Pulled", "Started", "Unhealthy"), 300):
        names = Names(seed)
        recorder.create("event", f"{CORE}/events", "events/default", names, objects.event(names, reason))


def main() -> None:
    parser = argparse.ArgumentParser()
    for name in ("etcd", "etcdctl", "apiserver"):
        parser.add_argument(f"--{name}", required=True)
    parser.add_argument("--first-port", type=int, required=True)
    parser.add_argument("--out", type=Path, required=True)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        processes = Processes(Path(work))
        try:
            cluster = Cluster(processes, {"etcd": options.etcd}, options.etcdctl, options.first_port)
            cluster.start()
            port = options.first_port + 6
            token = start_apiserver(processes, options.apiserver, cluster, port)

            def connect() -> Api:
                try:
                    return Api(port, Path(work) / "apiserver.crt", token)
                except OSError as error:
                    raise NotYet(f"kube-apiserver has no certificate: {error!r}") from None

            recorder = Recorder(processes.retry(connect), cluster)
            record(recorder, processes)
        except (Failure, NotYet) as error:
            raise SystemExit(f"samples: {error}") from None
        finally:
            processes.kill_all()
    options.out.write_bytes(gzip.compress(json.dumps(recorder.samples).encode(), mtime=0))


if __name__ == "__main__":
    main()
