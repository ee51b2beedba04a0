"""Keeps an exact counter, a watch and a lease while members fail, with a client generated from proto/.

docs/use/three-members.md has the command that runs it. main.go is its twin.

STELE_ENDPOINT is the server's address, by default localhost:2379, or several with commas between them.
The program counts for STELE_SECONDS, by default 1, or until Ctrl-C.
"""

import os
import signal
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from queue import Queue
from threading import Event, Thread
from typing import NoReturn, TypeVar

import grpc
from connect import connect
from etcdserverpb import rpc_pb2 as pb
from etcdserverpb.rpc_pb2_grpc import KVStub, LeaseStub, WatchStub

# A lease has at least 20 s left when a member freezes, and the pings notice that within 12 s.
TTL_SECONDS = 30
# Longer than an election.
CALL_TIMEOUT_SECONDS = 3
# The program gives up if the cluster does not serve for this long.
PATIENCE_SECONDS = 120
# With this metadata, a member that is cut off ends the stream instead of leaving it silent.
REQUIRE_LEADER = (("hasleader", "true"),)
RETRYABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)

Response = TypeVar("Response")


def main() -> None:
    channel = connect(os.environ.get("STELE_ENDPOINT") or "localhost:2379")
    leases = LeaseStub(channel)

    # A repeated grant may leave an unused lease behind, which expires.
    lease = call(leases.LeaseGrant, pb.LeaseGrantRequest(TTL=TTL_SECONDS))
    expect("LeaseGrant", lease.ID != 0 and lease.TTL == TTL_SECONDS)
    Thread(target=keep_alive, args=(leases, lease.ID), daemon=True).start()

    counter = Counter(KVStub(channel), b"generated/%x" % lease.ID, lease.ID)
    expect("Txn creates the key", counter.swap(0, 0))
    count, revision = counter.read()
    expect("Range", count == 0 and revision != 0)

    events: Queue[int] = Queue(maxsize=1)
    Thread(target=watch, args=(WatchStub(channel), counter.key, revision, events), daemon=True).start()
    expect("Watch starts", events.get(timeout=PATIENCE_SECONDS) == 0)
    expect("Txn refuses an old revision", not counter.swap(0, 1))
    expect("Txn swaps", counter.swap(revision, 1))
    expect("Watch sees the swap", events.get(timeout=PATIENCE_SECONDS) == 1)

    interrupted = Event()
    signal.signal(signal.SIGINT, lambda *_: interrupted.set())
    end = time.monotonic() + float(os.environ.get("STELE_SECONDS") or 1)
    increments = 1
    while time.monotonic() < end and not interrupted.is_set():
        counter.increment()
        increments += 1
        if (seen := events.get(timeout=PATIENCE_SECONDS)) != increments:
            fail(f"the watch saw {seen} after {increments} increments")
        time.sleep(0.1)

    count, _ = counter.read()
    expect("the counter is exact", count == increments)
    expect("the lease is alive", call(leases.LeaseTimeToLive, pb.LeaseTimeToLiveRequest(ID=lease.ID)).TTL > 0)


@dataclass
class Counter:
    kv: KVStub
    key: bytes
    lease: int

    def increment(self) -> None:
        while True:
            count, revision = self.read()
            if self.swap(revision, count + 1):
                return

    def read(self) -> tuple[int, int]:
        """Returns the count, and the revision of its last change. A missing key has revision 0."""
        found = call(self.kv.Range, pb.RangeRequest(key=self.key)).kvs
        return (int(found[0].value), found[0].mod_revision) if found else (0, 0)

    def swap(self, revision: int, count: int) -> bool:
        """Writes the count if the key last changed at this revision.

        The compare lets at most one attempt succeed. If that attempt's reply is lost, the next one finds its receipt.
        """
        receipt = f"generated-receipts/{uuid.uuid4()}".encode()
        request = pb.TxnRequest(
            compare=[pb.Compare(key=self.key, target=pb.Compare.MOD, result=pb.Compare.EQUAL, mod_revision=revision)],
            success=[self.put(self.key, b"%d" % count), self.put(receipt, b"")],
            failure=[pb.RequestOp(request_range=pb.RangeRequest(key=receipt))],
        )
        reply = call(self.kv.Txn, request)
        return reply.succeeded or reply.responses[0].response_range.count == 1

    def put(self, key: bytes, value: bytes) -> pb.RequestOp:
        return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=self.lease))


def watch(stub: WatchStub, key: bytes, revision: int, events: Queue[int]) -> None:
    """Queues each count from this revision on. A new stream resumes after the last event."""
    while True:
        create = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key, start_revision=revision))
        try:
            for response in stub.Watch(iter([create]), metadata=REQUIRE_LEADER):
                if response.canceled:
                    # After a compaction, a cache would list its keys again.
                    fail(f"Watch: canceled by the server: {response}")
                for event in response.events:
                    events.put(int(event.kv.value))
                    revision = event.kv.mod_revision + 1
        except grpc.RpcError as error:
            pause_or_exit("Watch", error)


def keep_alive(stub: LeaseStub, lease: int) -> None:
    """Renews the lease three times per TTL, and at once on a new stream."""
    while True:
        try:
            for response in stub.LeaseKeepAlive(renewals(lease), metadata=REQUIRE_LEADER):
                if response.TTL <= 0:
                    fail(f"lease {lease:x} has ended")
        except grpc.RpcError as error:
            pause_or_exit("LeaseKeepAlive", error)


def renewals(lease: int) -> Iterator[pb.LeaseKeepAliveRequest]:
    while True:
        yield pb.LeaseKeepAliveRequest(ID=lease)
        time.sleep(TTL_SECONDS / 3)


def call(method: Callable[..., Response], request: object) -> Response:
    """Repeats a request until it is answered, so the request must be safe to repeat."""
    began = time.monotonic()
    while True:
        try:
            return method(request, timeout=CALL_TIMEOUT_SECONDS)
        except grpc.RpcError as error:
            if time.monotonic() - began > PATIENCE_SECONDS:
                raise
            pause_or_exit(type(request).__name__, error)


def pause_or_exit(name: str, error: grpc.RpcError) -> None:
    """Returns only if another attempt may succeed."""
    message = f"{name}: {error.code().name}: {error.details()}"
    if error.code() not in RETRYABLE:
        fail(message)
    print(f"retrying {message}", file=sys.stderr)
    time.sleep(0.2)


def expect(step: str, holds: bool) -> None:
    if not holds:
        fail(f"failed: {step}")
    print("ok", step, flush=True)


def fail(message: str) -> NoReturn:
    print(message, file=sys.stderr)
    # sys.exit would end only the calling thread.
    os._exit(1)


if __name__ == "__main__":
    main()
