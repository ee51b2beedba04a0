"""Rolls Deployments without a pause: each begins a new rollout when its last one has ended."""

import time
from dataclasses import dataclass
from functools import partial
from typing import Any

from calls import Calls
from servers import NotYet
from target import Target
from worker import Worker

PATH = "/apis/apps/v1/namespaces/default/deployments"
# A pod takes two seconds to start (kwok.sh), so these replace about one pod a second.
DEPLOYMENTS = 3
REPLICAS = 4


@dataclass(frozen=True)
class Rollout:
    # The Deployment's generation that kube-apiserver acknowledged for it.
    generation: int
    begun: float


class Rollouts(Worker):
    """The creation of a Deployment counts as its first rollout."""

    def __init__(self, target: Target) -> None:
        super().__init__(pause_seconds=0.5)
        self.target = target
        api = target.connect()
        self.lists = Calls(api)
        self.patches = Calls(api)
        self.open: dict[str, Rollout] = {}
        self.statuses: dict[str, Any] = {}
        self.seconds: list[float] = []
        self.is_draining = False
        for number in range(DEPLOYMENTS):
            name = f"app-{number}"
            target.processes.retry(partial(api.ensure, PATH, deployment(name)))
            self.open[name] = Rollout(generation=1, begun=time.monotonic())

    def step(self) -> None:
        answer = self.lists.send("GET", PATH)
        if answer is None:
            return
        for item in answer["items"]:
            name = item["metadata"]["name"]
            self.statuses[name] = item["status"]
            if name in self.open and has_ended(self.open[name], item):
                rollout = self.open.pop(name)
                self.seconds.append(time.monotonic() - rollout.begun)
            if name not in self.open and not self.is_draining:
                self._begin(name)

    def wait_for_open(self, patience_seconds: int) -> None:
        """Requires that the rollouts which are open now come to an end."""
        awaited = self.open.copy()

        def attempt() -> None:
            self.check()
            for name, rollout in awaited.items():
                if self.open.get(name) == rollout:
                    raise NotYet(
                        f"the rollout of {name} to generation {rollout.generation} has not ended;"
                        f" its status is {self.statuses.get(name)}"
                    )

        self.target.processes.retry(attempt, seconds=patience_seconds)

    def drain(self, patience_seconds: int) -> None:
        """Begins no more rollouts, and requires that all have ended."""
        self.is_draining = True
        # The current step may still begin one, so wait for the next step's list.
        lists = len(self.lists.seconds)

        def has_listed() -> None:
            self.check()
            if len(self.lists.seconds) == lists:
                raise NotYet("the list of Deployments has not returned")

        self.target.processes.retry(has_listed, seconds=patience_seconds)
        self.wait_for_open(patience_seconds)

    def _begin(self, name: str) -> None:
        annotations = {"rollout": str(len(self.patches.seconds))}
        patch = {"spec": {"template": {"metadata": {"annotations": annotations}}}}
        begun = time.monotonic()
        answer = self.patches.send("PATCH", f"{PATH}/{name}", patch)
        if answer is not None:
            self.open[name] = Rollout(answer["metadata"]["generation"], begun)


def has_ended(rollout: Rollout, item: dict[str, Any]) -> bool:
    """Applies the conditions of `kubectl rollout status`."""
    status = item["status"]
    if status.get("observedGeneration", 0) < rollout.generation:
        return False
    counts = ("replicas", "updatedReplicas", "availableReplicas")
    return all(status.get(count) == REPLICAS for count in counts)


def deployment(name: str) -> dict[str, Any]:
    labels = {"app": name}
    # kwok runs no container, so nothing pulls this image.
    pod = {"containers": [{"name": "app", "image": "app"}]}
    return {
        "metadata": {"name": name},
        "spec": {
            "replicas": REPLICAS,
            "revisionHistoryLimit": 2,
            "selector": {"matchLabels": labels},
            "strategy": {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }
