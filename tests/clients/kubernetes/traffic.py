"""The clients of kube-apiserver: writers and watchers that record what they see."""

import http.client
import json
import random
import ssl
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from servers import PATIENCE_SECONDS, Failure, NotYet, Processes

# kube-apiserver serves ConfigMaps from its watch cache. Events have no cache, so their lists and
# watches go to the members. Events are also attached to leases.
RESOURCES = ("configmaps", "events")
SELECTOR = "labelSelector=writer"
# Eight writers then make about 30 writes per second, which takes little CPU time.
WRITE_INTERVAL_SECONDS = 0.25
OBJECTS_PER_WRITER = 20
# Less than the number of objects, so that a list has several pages.
PAGE_SIZE = 30


@dataclass(frozen=True)
class Change:
    """One write, as its writer or a watcher sees it."""

    type: str
    name: str
    writer: int
    # The number of the write that gave the object its content.
    serial: int
    # Not compared for a deletion, because the response to one has no revision.
    revision: int = field(compare=False)

    @staticmethod
    def of(type: str, item: dict[str, Any]) -> "Change":
        metadata = item["metadata"]
        writer, serial = (int(metadata["labels"][label]) for label in ("writer", "serial"))
        return Change(type, metadata["name"], writer, serial, int(metadata["resourceVersion"]))

    def matches(self, other: "Change") -> bool:
        return self == other and (self.type == "DELETED" or self.revision == other.revision)


class Api:
    """One connection to kube-apiserver, for one thread."""

    def __init__(self, port: int, certificate: Path, token: str, host: str = "127.0.0.1") -> None:
        self.headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        context = ssl.create_default_context(cafile=certificate)
        self.connection = http.client.HTTPSConnection(
            host, port, context=context, timeout=PATIENCE_SECONDS
        )

    def open(self, method: str, path: str, body: object = None) -> http.client.HTTPResponse:
        """Sends a request. A relative path names a core resource in the namespace `default`."""
        if not path.startswith("/"):
            path = f"/api/v1/namespaces/default/{path}"
        headers = dict(self.headers)
        if method == "PATCH":
            headers["Content-Type"] = "application/merge-patch+json"
        text = None if body is None else json.dumps(body)
        self.connection.request(method, path, text, headers)
        return self.connection.getresponse()

    def call(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """Returns the status and the body. Raises NotYet if the outcome is unknown."""
        try:
            response = self.open(method, path, body)
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise NotYet(f"{method} {path}: {error!r}") from None
        if response.status >= 500 or response.status == 429:
            raise NotYet(f"{method} {path}: {response.status} {text!r}")
        return response.status, json.loads(text)

    def require(self, method: str, path: str, body: object = None) -> Any:
        """Like `call`, but returns only the body, and fails if the request is refused."""
        status, answer = self.call(method, path, body)
        if status not in (200, 201):
            raise Failure(f"{method} {path}: {status} {answer}")
        return answer

    def ensure(self, path: str, body: object) -> None:
        """Creates an object unless it exists, so the call can be repeated."""
        status, answer = self.call("POST", path, body)
        if status not in (201, 409):
            raise Failure(f"POST {path}: {status} {answer}")

    def list_all(self, resource: str) -> tuple[int, dict[str, Change]]:
        """Returns the revision of a consistent list, and its objects by name."""
        items: list[Change] = []
        position = ""
        while True:
            path = f"{resource}?{SELECTOR}&limit={PAGE_SIZE}&continue={position}"
            status, page = self.call("GET", path)
            if status != 200:
                raise NotYet(f"GET {path}: {page}")
            items += (Change.of("LISTED", item) for item in page["items"])
            if not (position := page["metadata"].get("continue")):
                break
        objects = {item.name: item for item in items}
        if len(objects) != len(items):
            raise Failure(f"a list of {resource} repeats an object: {items}")
        return int(page["metadata"]["resourceVersion"]), objects


def connect(processes: Processes, port: int, token: str) -> Api:
    """Waits until kube-apiserver serves the namespace `default`, and returns a new connection."""

    def attempt() -> Api:
        try:
            api = Api(port, processes.work / "apiserver.crt", token)
        except OSError as error:
            raise NotYet(f"kube-apiserver's certificate: {error}") from None
        if api.call("GET", "")[0] != 200:
            raise NotYet("the namespace default does not exist")
        return api

    return processes.retry(attempt)


class Client(threading.Thread):
    """A thread that keeps the error that ended it for the main thread."""

    def __init__(self, api: Api, resource: str) -> None:
        super().__init__(daemon=True)
        self.api = api
        self.resource = resource
        self.changes: list[Change] = []
        self.error: Exception | None = None
        self.is_stopping = False

    def run(self) -> None:
        try:
            while not self.is_stopping:
                self.step()
        except Exception as error:
            self.error = error

    def step(self) -> None:
        raise NotImplementedError


class Writer(Client):
    """Creates, updates and deletes its own objects, one write at a time.

    A write is repeated until its outcome is known. It takes effect only once, because it requires
    the object's previous revision.
    """

    def __init__(self, api: Api, resource: str, number: int) -> None:
        super().__init__(api, resource)
        self.number = number
        self.objects: dict[str, Change] = {}
        # When each write was first sent, and when it was acknowledged.
        self.times: list[tuple[float, float]] = []
        self.failed_attempts: list[str] = []

    def step(self) -> None:
        time.sleep(random.uniform(0.5, 1.5) * WRITE_INTERVAL_SECONDS)
        serial = len(self.changes)
        if len(self.objects) < OBJECTS_PER_WRITER and (not self.objects or random.random() < 0.5):
            wanted = Change("ADDED", f"object-{self.number}-{serial}", self.number, serial, 0)
        else:
            old = random.choice(list(self.objects.values()))
            if random.random() < 0.2:
                wanted = Change("DELETED", old.name, self.number, old.serial, old.revision)
            else:
                wanted = Change("MODIFIED", old.name, self.number, serial, old.revision)
        begun = time.monotonic()
        change = self._write(wanted)
        self.times.append((begun, time.monotonic()))
        self.changes.append(change)
        self.objects[change.name] = change
        if change.type == "DELETED":
            del self.objects[change.name]

    def _write(self, wanted: Change) -> Change:
        begun = time.monotonic()
        is_repeated = False
        while True:
            # etcd can lose a proposal when the leader changes, and reports that only after seven
            # seconds. Give up sooner at first, so that a pause measures the cluster's availability.
            waited = time.monotonic() - begun
            try:
                return self._attempt(wanted, f"timeout={1 + int(waited)}s", is_repeated)
            except NotYet as reason:
                self.failed_attempts.append(str(reason))
                if waited > PATIENCE_SECONDS:
                    raise Failure(f"after {PATIENCE_SECONDS} s: {reason}") from None
            is_repeated = True
            time.sleep(0.05)

    def _attempt(self, wanted: Change, timeout: str, is_repeated: bool) -> Change:
        path = f"{self.resource}/{wanted.name}?{timeout}"
        if wanted.type == "DELETED":
            options = {"preconditions": {"resourceVersion": str(wanted.revision)}}
            status, answer = self.api.call("DELETE", path, options)
            if status == 200 or (status == 404 and is_repeated):
                return wanted
        else:
            if wanted.type == "ADDED":
                request = ("POST", f"{self.resource}?{timeout}")
            else:
                request = ("PUT", path)
            status, answer = self.api.call(*request, self._content(wanted))
            if status == 409 and is_repeated:
                status, answer = self.api.call("GET", path)
            # kube-apiserver answers 201 to the update of an Event that no longer exists.
            is_success = status == 200 or (status == 201 and wanted.type == "ADDED")
            if is_success and (change := Change.of(wanted.type, answer)) == wanted:
                return change
        raise Failure(f"{self.resource}: {wanted} was answered with {status} {answer}")

    def _content(self, wanted: Change) -> dict[str, Any]:
        labels = {"writer": str(wanted.writer), "serial": str(wanted.serial)}
        metadata = {"name": wanted.name, "labels": labels}
        if wanted.type == "MODIFIED":
            metadata["resourceVersion"] = str(wanted.revision)
        if self.resource == "events":
            return {"metadata": metadata, "involvedObject": {"namespace": "default"}}
        return {"metadata": metadata, "data": {"filler": "x" * 1000}}


class Watcher(Client):
    """Watches one resource, and resumes after its last event whenever the watch ends."""

    def __init__(self, api: Api, resource: str) -> None:
        super().__init__(api, resource)
        self.revision, _ = api.list_all(resource)
        self.interruptions: list[str] = []

    def step(self) -> None:
        path = f"{self.resource}?{SELECTOR}&watch=true&resourceVersion={self.revision}"
        reason = "the watch has ended"
        try:
            for line in self.api.open("GET", path):
                event = json.loads(line)
                if event.get("type", "ERROR") == "ERROR":
                    reason = line.decode().strip()
                    if event.get("object", event).get("code") == 410:
                        raise Failure(f"the watch of {self.resource} cannot resume: {reason}")
                    break
                change = Change.of(event["type"], event["object"])
                if change.revision <= self.revision:
                    raise Failure(f"{self.resource}: {change} came after revision {self.revision}")
                self.revision = change.revision
                self.changes.append(change)
        except (OSError, http.client.HTTPException) as error:
            reason = repr(error)
        self.interruptions.append(f"{self.resource}: {reason}")
        self.api.connection.close()
        time.sleep(0.1)
