"""Makes kwok repeat a write that has failed, as a kubelet would.

kwok does not retry after status 500, which is how kube-apiserver reports the store's "request timed
out". The pod would stay pending for ever. A change to the object makes kwok try again. Only objects
with a logged failure are changed, so a lost watch event still shows as a stuck rollout.
"""

import json
from functools import partial

from servers import Failure
from target import Target
from worker import Worker


class KwokRetries(Worker):
    def __init__(self, target: Target) -> None:
        super().__init__(pause_seconds=1)
        self.target = target
        self.api = target.connect()
        self.read_bytes = 0
        self.count = 0

    def step(self) -> None:
        for line in self._new_lines():
            if b'"failed to apply stage"' not in line:
                continue
            entry = json.loads(line)
            if entry["err"].endswith("not found"):
                continue
            if "pod" in entry:
                namespace, name = entry["pod"].split("/")
                path = f"/api/v1/namespaces/{namespace}/pods/{name}"
            else:
                path = f"/api/v1/nodes/{entry['node']}"
            self.count += 1
            self.target.processes.retry(partial(self._annotate, path))

    def _new_lines(self) -> list[bytes]:
        path = self.target.work / "kwok.log"
        # kwok may not have started yet.
        if not path.exists():
            return []
        with path.open("rb") as log:
            log.seek(self.read_bytes)
            text = log.read()
        # The last line may be incomplete.
        end = text.rfind(b"\n") + 1
        self.read_bytes += end
        return text[:end].splitlines()

    def _annotate(self, path: str) -> None:
        patch = {"metadata": {"annotations": {"retry": str(self.count)}}}
        status, answer = self.api.call("PATCH", path, patch)
        # A failed deletion may have taken effect.
        if status not in (200, 404):
            raise Failure(f"PATCH {path}: {status} {answer}")
