"""One release of the chart: the commands that change it, and the checks after each step."""

import json
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from cluster import HELD, Cluster
from nodes import run
from servers import Failure, NotYet

NAME = "db-etcd"
# A rollout replaces up to five pods in turn, maybe on a busy machine.
ROLLOUT_SECONDS = 400
# Only one scenario has a DNS cache, so the others need not wait for it.
NO_DELAY = "readinessProbe.initialDelaySeconds=1"
AUTO = "initialClusterState=auto"
# The chart's default is a generated password.
NO_PASSWORD = "auth.rbac.create=false"
# Logs in with the pod's own variables, and connects to the pod's name.
ETCDCTL = """. etcdctl-login && exec etcdctl --endpoints "$ETCD_ADVERTISE_CLIENT_URLS" "$@" """

T = TypeVar("T")


def settings(*values: str) -> list[str]:
    return [f"--set={value}" for value in values]


def require_refusal(command: Callable[[], object], reason: str) -> None:
    """Requires a command of Helm to fail with that reason."""
    try:
        command()
    except Failure as failure:
        # The text begins with the command, which has the values too.
        if reason not in str(failure).partition("Error:")[2]:
            raise
    else:
        raise Failure(f"the command passes, and does not say '{reason}'")


class Release:
    def __init__(self, namespace: str, cluster: Cluster, chart: Path) -> None:
        self.namespace = namespace
        self.cluster = cluster
        self.chart = str(chart)
        self.old_chart = str(cluster.processes.work / "old/docker/helm/etcd")
        self.plain_chart = str(cluster.processes.work / "plain/docker/helm/etcd")
        self.api = cluster.connect()
        self.folder = cluster.processes.work / "shared" / namespace
        self.current_step = "start"
        self.acknowledged: dict[str, str] = {}
        # The UID of each claim that has been seen, by name.
        self.claims: dict[str, str] = {}

    def create_namespace(self) -> None:
        self.folder.mkdir(parents=True)
        self.api.require("POST", "/api/v1/namespaces", {"metadata": {"name": self.namespace}})
        self.retry(lambda: self.get("serviceaccounts/default"))

    def say(self, text: str) -> None:
        print(f"{time.strftime('%T')} {self.namespace}: {text}\n", end="", flush=True)

    def step(self, text: str) -> None:
        self.current_step = text
        self.say(text)

    def retry(self, attempt: Callable[[], T]) -> T:
        return self.cluster.processes.retry(attempt)

    def helm(self, *words: str) -> str:
        return run("helm", f"--namespace={self.namespace}", *words)

    def kubectl(self, *words: str, text: str = "") -> str:
        return run("kubectl", f"--namespace={self.namespace}", *words, text=text)

    def install(self, count: int, *values: str) -> None:
        self.step(f"helm install with {count} pods")
        options = settings(f"replicaCount={count}", NO_DELAY, *values)
        self.helm("install", "db", self.chart, *options)

    def upgrade(self, count: int, *values: str) -> None:
        self.step(" ".join([f"helm upgrade to {count} pods", *values]))
        # After `kubectl scale`, kubectl owns the number of replicas.
        options = ["--reuse-values", "--force-conflicts", "--timeout=3m"]
        options += settings(f"replicaCount={count}", *values)
        self.helm("upgrade", "db", self.chart, *options)

    def scale(self, count: int) -> None:
        self.step(f"kubectl scale to {count} pods")
        self.kubectl("scale", f"statefulset/{NAME}", f"--replicas={count}")

    def lose_volumes(self, *numbers: int) -> None:
        self.step(f"lose the volumes {numbers}")
        # A new pod must not start until all the old volumes are gone.
        pods = {f"{NAME}-{number}" for number in numbers}
        self.hold(pods)
        claims = [f"data-{NAME}-{number}" for number in numbers]
        self.kubectl("delete", "persistentvolumeclaims", "--wait=false", *claims)
        self.kubectl("delete", "pods", *pods)
        for claim in claims:
            del self.claims[claim]
        self.hold(set())

    def hold(self, names: set[str]) -> None:
        """Keeps new pods with these names pending, and lets all others start."""
        patch = {"metadata": {"annotations": {HELD: ",".join(names)}}}
        self.retry(lambda: self.api.require("PATCH", f"/api/v1/namespaces/{self.namespace}", patch))

    def save_logs(self) -> None:
        """The kubelet deletes them together with the pods."""
        (self.folder / "pods.txt").write_text(self.kubectl("describe", "pods"))
        for node in self.cluster.nodes:
            for logs in node.root.glob(f"var/log/pods/{self.namespace}_*"):
                shutil.copytree(logs, self.folder / logs.name)

    def get(self, path: str, group: str = "api/v1") -> Any:
        status, answer = self.api.call("GET", f"/{group}/namespaces/{self.namespace}/{path}")
        if status != 200:
            raise NotYet(f"{path}: {answer['message']}")
        return answer

    def pod(self, number: int) -> Any:
        return self.get(f"pods/{NAME}-{number}")

    def peer_url(self, number: int) -> str:
        return self.execute(number, ["printenv", "ETCD_INITIAL_ADVERTISE_PEER_URLS"]).strip()

    def execute(self, number: int, command: list[str]) -> str:
        """Runs a command in a pod. Raises NotYet if it fails."""
        try:
            return self.kubectl("exec", f"{NAME}-{number}", "--", "timeout", "30", *command)
        except Failure as failure:
            raise NotYet(f"{NAME}-{number}: {str(failure)[-400:]}") from None

    def etcdctl(self, number: int, *words: str, is_root: bool = True) -> str:
        command = ["bash", "-c", ETCDCTL, "etcdctl", *words]
        if not is_root:
            command = ["env", "--unset=ETCD_ROOT_PASSWORD", *command]
        return self.execute(number, command)

    def check(self, count: int) -> None:
        """Requires a cluster of `count` pods that has all keys and volumes, and takes a write."""
        self.wait_for_pods(count, ready=count)
        self.retry(lambda: self._require_voters(count))
        for number in range(count):
            self._check_keys(number)

        key = f"key-{len(self.acknowledged):02}"
        self.retry(lambda: self.etcdctl(count - 1, "put", key, self.current_step))
        self.acknowledged[key] = self.current_step

    def wait_for_pods(self, count: int, ready: int | None = None) -> None:
        """Waits until exactly `count` pods exist. With `ready`, the rollout must be complete too."""

        def attempt() -> None:
            self._check_claims()
            if ready is not None:
                self.require_rollout(count, ready)
            pods = self.get("pods?labelSelector=app.kubernetes.io/component=etcd")["items"]
            if len(pods) != count:
                raise NotYet(f"{len(pods)} pods exist, not {count}")

        self.cluster.processes.retry(attempt, seconds=ROLLOUT_SECONDS)
        self._check_claims()

    def require_rollout(self, count: int, ready: int) -> None:
        found = self.get(f"statefulsets/{NAME}", "apis/apps/v1")
        status = found["status"]
        if status.get("observedGeneration") != found["metadata"]["generation"]:
            raise NotYet("the controller has not seen the StatefulSet's change")
        now_updated = status.get("updatedReplicas", 0)
        now_ready = status.get("readyReplicas", 0)
        if now_updated != count or now_ready != ready:
            raise NotYet(f"of {count} pods, {now_updated} are updated and {now_ready} are ready")

    def _check_claims(self) -> None:
        kept = {}
        for claim in self.get("persistentvolumeclaims")["items"]:
            metadata = claim["metadata"]
            # The garbage collector deletes a claim together with its owner.
            if "deletionTimestamp" not in metadata and not metadata.get("ownerReferences"):
                kept[metadata["name"]] = metadata["uid"]
        lost = [name for name, uid in self.claims.items() if kept.get(name) != uid]
        if lost:
            raise Failure(f"Kubernetes deletes the volumes {lost}")
        self.claims = kept

    def _require_voters(self, count: int) -> None:
        members = json.loads(self.etcdctl(0, "member", "list", "--write-out=json"))["members"]
        names = sorted(member.get("name", "") for member in members)
        has_learner = any(member.get("isLearner") for member in members)
        if has_learner or names != [f"{NAME}-{number}" for number in range(count)]:
            raise NotYet(f"{count} pods have the members {members}")

    def _check_keys(self, number: int) -> None:
        lines = self.retry(lambda: self.etcdctl(number, "get", "--prefix", "key-")).splitlines()
        found = dict(zip(lines[::2], lines[1::2], strict=True))
        if found != self.acknowledged:
            raise Failure(f"{NAME}-{number} has {found}, not the acknowledged {self.acknowledged}")
