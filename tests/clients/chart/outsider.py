"""A pod in the release's namespace that is no part of the release."""

import json
from collections.abc import Iterator
from contextlib import contextmanager

from release import NAME, Release
from servers import Failure, NotYet

# A put may fail while its own pod stops. This many in a row find the cluster without a quorum.
MAX_FAILED_PUTS = 3
WRITE = """
    until [ -e stop ]; do
        key=written-$((++count))
        if /shared/stele put "$key" x --endpoints "$1" >/dev/null 2>>errors; then
            echo "$key" && sleep 0.5
        else
            # kube-proxy needs a moment to drop a pod that has stopped.
            echo failed && sleep 2
        fi
    done >puts
    touch stopped
"""
JOIN = """
    data=$(mktemp -d)
    /shared/stele --name outsider --data-dir "$data" --initial-cluster-state auto "$@" 2>join.log &
    until grep -E 'joined the cluster|waiting to enter the cluster' join.log; do kill -0 $!; sleep 1; done
    kill $!
"""


class Outsider:
    def __init__(self, release: Release) -> None:
        self.release = release
        # The node's /usr has curl, which the image lacks.
        folders = {"usr": "/usr", "shared": "/shared"}
        container = {
            "name": "outsider",
            "image": "stele:latest",
            "imagePullPolicy": "Never",
            "command": ["sleep", "infinity"],
            "workingDir": f"/shared/{release.namespace}",
            "volumeMounts": [{"name": name, "mountPath": path} for name, path in folders.items()],
        }
        spec = {
            "containers": [container],
            "volumes": [{"name": name, "hostPath": {"path": to}} for name, to in folders.items()],
            "terminationGracePeriodSeconds": 0,
        }
        pod = {"metadata": {"name": "outsider"}, "spec": spec}
        release.api.require("POST", f"/api/v1/namespaces/{release.namespace}/pods", pod)
        release.kubectl("wait", "pod/outsider", "--for=condition=Ready", "--timeout=2m")

    def shell(self, script: str, *arguments: str) -> str:
        command = ["bash", "-ec", script, "bash", *arguments]
        return self.release.kubectl("exec", "outsider", "--", *command)

    def can_get(self, url: str, *options: str) -> bool:
        """Whether the response is a success. A failure of kubectl is an error."""
        curl = 'curl -sk --connect-timeout 5 -o /dev/null -w "%{http_code}" "$@" || true'
        return self.shell(curl, *options, url) == "200"

    def can_fetch_store(self) -> bool:
        """Asks the first member for its store, with the ids that a repair of the second would send."""
        listed = json.loads(self.release.etcdctl(0, "member", "list", "--write-out=json"))
        members = {member.get("name"): member for member in listed["members"]}
        ids = {"cluster_id": listed["header"]["cluster_id"], "member_id": members[f"{NAME}-1"]["ID"]}
        url = members[f"{NAME}-0"]["peerURLs"][0]
        return self.can_get(f"{url}/stele/questions", "--json", json.dumps({"State": ids}))

    def can_join(self) -> bool:
        """Runs a server with the chart's token, until it has joined or complains that it cannot."""
        member = self.release.peer_url(0)
        scheme = member.partition(":")[0]
        own = f"{scheme}://{self.release.get('pods/outsider')['status']['podIP']}:2380"
        return "joined the cluster" in self.shell(
            JOIN,
            f"--initial-cluster={NAME}-0={member},outsider={own}",
            "--initial-cluster-token=etcd-cluster-k8s",
            f"--initial-advertise-peer-urls={own}",
            f"--listen-peer-urls={own}",
            "--peer-auto-tls",
        )

    def require_shut_out(self) -> None:
        self.release.step("a pod outside the release can neither fetch a store nor join")
        if self.can_fetch_store():
            raise Failure("a pod outside the release has fetched a store")
        if self.can_join():
            raise Failure("a pod outside the release has joined")

    @contextmanager
    def writing(self, count: int) -> Iterator[None]:
        """Puts keys through the Service, as root. The `count` pods must take and keep them."""
        release = self.release
        password = release.execute(0, ["printenv", "ETCD_ROOT_PASSWORD"]).strip()
        start = 'ETCDCTL_USER=$1 setsid bash -c "$2" bash "$3" &>/dev/null &'
        self.shell(start, f"root:{password}", WRITE, f"{NAME}:2379")
        yield

        release.step("the Service has taken the puts, and every pod has them")
        (release.folder / "stop").touch()
        puts = release.retry(self._finished_puts)
        if " ".join(["failed"] * MAX_FAILED_PUTS) in " ".join(puts):
            raise Failure(f"{MAX_FAILED_PUTS} puts in a row have failed; see {release.folder}")
        acknowledged = set(puts) - {"failed"}
        if not acknowledged:
            raise Failure("no put has succeeded")
        for number in range(count):
            keys = release.etcdctl(number, "get", "--prefix", "--keys-only", "written-").split()
            if lost := acknowledged - set(keys):
                raise Failure(f"{NAME}-{number} lacks the acknowledged keys {sorted(lost)}")
        release.say(f"{len(acknowledged)} of {len(puts)} puts were acknowledged")

    def _finished_puts(self) -> list[str]:
        if not (self.release.folder / "stopped").exists():
            raise NotYet("the writer has not stopped")
        return (self.release.folder / "puts").read_text().split()
