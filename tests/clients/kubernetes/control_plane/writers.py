"""Writes ConfigMaps, and checks that the store has every acknowledged write."""

import base64
import json
import random
from functools import partial

from calls import Calls
from servers import MEMBERS, Failure, NotYet
from target import Target
from worker import Worker

KEY_PREFIX = "/registry/configmaps/default/"
LARGE_OBJECTS = 10


class Writer(Worker):
    """Remembers the revision of the last acknowledged write to each of its objects."""

    def __init__(self, target: Target, pause_seconds: float) -> None:
        super().__init__(pause_seconds)
        self.target = target
        self.calls = Calls(target.connect())
        self.revisions: dict[str, int] = {}
        self.checked_revision = 0

    def require_new_write(self) -> None:
        """Waits until a write has been acknowledged since the previous call."""
        self.checked_revision = self.target.processes.retry(self._new_revision)

    def verify(self) -> None:
        """Reads each member's store directly, because kube-apiserver's cache could hide a loss."""
        for member in MEMBERS:
            acknowledged = self.revisions.copy()
            stored = self.target.processes.retry(partial(self._read_store, member))
            for name, revision in acknowledged.items():
                found = stored.get(name)
                if found is None or not self.accepts(revision, found):
                    state = "lacks it" if found is None else f"has revision {found}"
                    raise Failure(
                        f"lost a write: the ConfigMap {name} was acknowledged at revision"
                        f" {revision}, but member-{member} {state}"
                    )

    def accepts(self, acknowledged: int, stored: int) -> bool:
        raise NotImplementedError

    def _new_revision(self) -> int:
        newest = max(self.revisions.copy().values(), default=0)
        if newest <= self.checked_revision:
            raise NotYet(f"no new write of the {type(self).__name__} was acknowledged")
        return newest

    def _read_store(self, member: int) -> dict[str, int]:
        answer = self.target.cluster.ask([member], "get", "--prefix", "--keys-only", KEY_PREFIX)
        revisions = {}
        for pair in json.loads(answer).get("kvs", []):
            key = base64.b64decode(pair["key"]).decode()
            revisions[key.removeprefix(KEY_PREFIX)] = pair["mod_revision"]
        return revisions


class Creator(Writer):
    """Creates small objects and never changes them, so no later write can hide a loss."""

    def __init__(self, target: Target) -> None:
        super().__init__(target, pause_seconds=0.25)

    def step(self) -> None:
        # A failed call may have created its object, so each call uses a new name.
        name = f"small-{len(self.calls.seconds)}"
        answer = self.calls.send("POST", "configmaps", {"metadata": {"name": name}})
        if answer is not None:
            self.revisions[name] = int(answer["metadata"]["resourceVersion"])

    def accepts(self, acknowledged: int, stored: int) -> bool:
        return stored == acknowledged


class Updater(Writer):
    """Overwrites a few large objects. That makes the garbage which the members must free."""

    def __init__(self, target: Target, value_bytes: int, seed: int) -> None:
        super().__init__(target, pause_seconds=0.3)
        self.value_bytes = value_bytes
        self.random = random.Random(seed)
        self.written_bytes = 0
        for number in range(LARGE_OBJECTS):
            empty = {"metadata": {"name": f"large-{number}"}}
            target.processes.retry(partial(self.calls.api.ensure, "configmaps", empty))

    def step(self) -> None:
        name = f"large-{self.random.randrange(LARGE_OBJECTS)}"
        # Random bytes, so that compression cannot hide garbage.
        value = base64.b64encode(self.random.randbytes(self.value_bytes)).decode()
        content = {"metadata": {"name": name}, "binaryData": {"value": value}}
        answer = self.calls.send("PUT", f"configmaps/{name}", content)
        if answer is not None:
            self.revisions[name] = int(answer["metadata"]["resourceVersion"])
            self.written_bytes += self.value_bytes

    def accepts(self, acknowledged: int, stored: int) -> bool:
        return stored >= acknowledged
