"""Creates objects through all API servers, and checks that no acknowledged one is lost."""

import threading
import time
import uuid
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from itertools import pairwise

from kubeadm import connect
from nodes import Node
from servers import Failure, NotYet
from traffic import Api

WRITE_INTERVAL_SECONDS = 0.5


class Writers:
    """While it is entered as a context, one thread for each node writes to that node's API server."""

    def __init__(self, nodes: list[Node], token: str) -> None:
        self.nodes = nodes
        self.token = token
        # The time of each acknowledgement, by the object's name.
        self.acknowledged: dict[str, float] = {}
        self.stopping = threading.Event()
        self.pool = ThreadPoolExecutor(len(nodes))
        self.running: list[Future[None]] = []

    def __enter__(self) -> None:
        self.stopping.clear()
        for node in self.nodes:
            self.running.append(self.pool.submit(self._keep_writing, connect(node, self.token)))

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        while self.running:
            self.running.pop().result()

    def check(self, nodes: list[Node]) -> None:
        """Each of these nodes must take a write, and have all acknowledged objects."""
        for node in nodes:
            node.processes.retry(partial(self._write, connect(node, self.token)))
            expected = set(self.acknowledged.copy())
            if lost := expected - self.names_on(node):
                raise Failure(f"{node.name} lacks {len(lost)} acknowledged objects: {min(lost)}")

    def names_on(self, node: Node) -> set[str]:
        api = connect(node, self.token)
        # Events have no cache in the API server, so this list comes from the node's member.
        listed = node.eventually(lambda: api.require("GET", "events?labelSelector=writer"))
        return {item["metadata"]["name"] for item in listed["items"]}

    def longest_pause_since(self, begun: float) -> float:
        times = sorted(at for at in self.acknowledged.copy().values() if at > begun)
        return max(later - earlier for earlier, later in pairwise([begun, *times]))

    def _keep_writing(self, api: Api) -> None:
        while not self.stopping.wait(WRITE_INTERVAL_SECONDS):
            try:
                self._write(api)
            except NotYet:
                # The node may be down. `check` requires a write of each node that should serve.
                continue

    def _write(self, api: Api) -> None:
        name = str(uuid.uuid4())
        event = {
            "metadata": {"name": name, "labels": {"writer": "test"}},
            "involvedObject": {"namespace": "default"},
        }
        status, answer = api.call("POST", "events?timeout=5s", event)
        # A starting API server refuses the token until it has read the accounts and roles.
        if status != 201:
            raise NotYet(f"a write returns {status}: {answer}")
        self.acknowledged[name] = time.monotonic()
