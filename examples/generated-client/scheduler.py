"""A job scheduler on a generated client, for Python 3.11 or later. Copy this file; main.py is only a demo.

Several copies run, and one leads. The leader moves each job from NAME/queue/ to NAME/assigned/,
exactly once. docs/use/three-members.md explains the settings and the retry rules.
"""

import asyncio
import logging
import re
import socket
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

import grpc
from etcdserverpb import rpc_pb2 as pb
from etcdserverpb.rpc_pb2_grpc import AuthStub, KVStub, LeaseStub, WatchStub
from grpc import StatusCode as Code
from grpc.aio import AioRpcError, Metadata
from mvccpb.kv_pb2 import Event, KeyValue
from v3electionpb.v3election_pb2 import CampaignRequest, LeaderKey
from v3electionpb.v3election_pb2_grpc import ElectionStub

# Longer than an election among the members.
CALL_SECONDS = 3
# A long list would not arrive within one deadline.
PAGE_KEYS = 100
# Calls go in turn to the members that serve, and wait while none does.
SERVICE_CONFIG = """{
    "loadBalancingConfig": [{"round_robin": {}}],
    "healthCheckConfig": {"serviceName": ""},
    "methodConfig": [{"name": [{}], "waitForReady": true}]
}"""

NEEDS_LOGIN = re.compile("invalid auth token|user name is empty|revision of auth store is old")
REFUSED = re.compile("permission denied|authentication failed")
TEMPORARY = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED, Code.INTERNAL, Code.UNKNOWN)

Reply = TypeVar("Reply")
Handle = Callable[[KeyValue], Awaitable[None]]
log = logging.getLogger(__name__)


class TermOver(Exception):
    """This copy must stop leading, and campaign with a new lease."""


@dataclass
class Scheduler:
    client: "Client"
    # The prefix of all keys.
    name: bytes
    # A leader that crashes is replaced after this time.
    ttl_seconds: int
    # Returns the assignment for a job and a token. It may be called again for the same job, so it must have no effect.
    decide: Callable[[KeyValue, int], bytes]

    async def run(self) -> None:
        """Takes part in the election until it is cancelled, or until an error that no retry can cure."""
        while True:
            asked = time.monotonic()
            # A repeated grant may leave an unused lease behind, which expires.
            lease = await self.client.call(self.client.leases.LeaseGrant, pb.LeaseGrantRequest(TTL=self.ttl_seconds))

            tasks = [asyncio.create_task(self.keep_alive(lease, asked)), asyncio.create_task(self.lead(lease))]
            try:
                failed, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                await failed.pop()
            except TermOver as reason:
                log.info("not leading: %s", reason)
            finally:
                for task in tasks:
                    task.cancel()
                await self.revoke(lease.ID)

    async def keep_alive(self, lease: pb.LeaseGrantResponse, asked: float) -> None:
        """Renews the lease three times per TTL, and fails as soon as the lease may have ended.

        It counts from each request, not from its reply, so it gives up before the server does.
        """
        while True:
            await asyncio.sleep(asked + lease.TTL / 3 - time.monotonic())
            expiry = asked + lease.TTL
            asked = time.monotonic()
            try:
                async with asyncio.timeout(expiry - asked):
                    reply = await self.client.call(self.renew, pb.LeaseKeepAliveRequest(ID=lease.ID))
            except TimeoutError:
                raise TermOver("no renewal was answered in time") from None
            if reply.TTL <= 0:
                raise TermOver("the lease has ended")

    async def renew(self, request: pb.LeaseKeepAliveRequest, **options: Any) -> pb.LeaseKeepAliveResponse:
        """Uses a stream for one renewal only, so that a renewal has a deadline like any other call."""
        async for reply in self.client.leases.LeaseKeepAlive(iter([request]), **options):
            return reply
        raise failure(Code.UNAVAILABLE, "the stream has ended")

    async def revoke(self, lease: int) -> None:
        """Lets the next candidate lead at once."""
        try:
            async with asyncio.timeout(CALL_SECONDS):
                await self.client.call(self.client.leases.LeaseRevoke, pb.LeaseRevokeRequest(ID=lease))
        except (TimeoutError, AioRpcError) as error:
            if "lease not found" not in str(error):
                log.warning("leaving the lease to expire: %r", error)

    async def lead(self, lease: pb.LeaseGrantResponse) -> None:
        """Waits until this copy is elected, and then assigns jobs until the term is over."""
        # Without a deadline, a candidate on a stuck member would never learn that it has won.
        campaign = CampaignRequest(name=self.name + b"/leader", lease=lease.ID)
        elected = await self.client.call(self.client.election.Campaign, campaign, seconds=lease.TTL)
        log.info("leading with token %d", elected.leader.rev)
        await self.client.follow(self.name + b"/queue", partial(self.assign, elected.leader))

    async def assign(self, leader: LeaderKey, job: KeyValue) -> None:
        """Is safe to repeat, because the first attempt that succeeds takes the job from the queue."""
        assigned = self.name + b"/assigned/" + job.key.removeprefix(self.name + b"/queue/")
        # If the job has been edited, the edit has its own event.
        unchanged = pb.Compare(key=job.key, target=pb.Compare.MOD, mod_revision=job.mod_revision)
        move = pb.TxnRequest(
            compare=[unchanged],
            success=[
                pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=job.key)),
                pb.RequestOp(request_put=pb.PutRequest(key=assigned, value=self.decide(job, leader.rev))),
            ],
        )
        # The fence. A process can pause after any check of its own, so the store must check who leads.
        fenced = pb.TxnRequest(compare=[created_at(leader.key, leader.rev)], success=[pb.RequestOp(request_txn=move)])
        reply = await self.client.call(self.client.kv.Txn, fenced)
        if not reply.succeeded:
            raise TermOver("the fence has refused a write")


def created_at(key: bytes, revision: int) -> pb.Compare:
    """Is true if the key was created at this revision. A missing key has revision 0."""
    return pb.Compare(key=key, target=pb.Compare.CREATE, create_revision=revision)


class Client:
    """Chooses members, logs in and retries. It knows nothing about jobs."""

    def __init__(self, endpoints: str, user: str = "", password: str = "") -> None:
        """Takes the members' addresses with commas between them, or one name for all, such as dns:///stele:2379."""
        options: list[tuple[str, str | int]] = [
            ("grpc.service_config", SERVICE_CONFIG),
            ("grpc.keepalive_time_ms", 10_000),
            ("grpc.keepalive_timeout_ms", 2_000),
            ("grpc.http2.ping_timeout_ms", 2_000),
            ("grpc.http2.bdp_probe", 0),
            ("grpc.http2.max_pings_without_data", 0),
            ("grpc.max_reconnect_backoff_ms", 3_000),
            ("grpc.max_receive_message_length", -1),
        ]
        target = endpoints.replace("http://", "")
        if "," in target:
            # gRPC takes only IP addresses in a list, and would send the whole list as the server's name.
            target = "ipv4:" + ",".join(resolve(target.split(",")))
            options.append(("grpc.default_authority", "stele"))

        self.channel = grpc.aio.insecure_channel(target, options)  # For TLS, use secure_channel.
        self.kv = KVStub(self.channel)
        self.watches = WatchStub(self.channel)
        self.leases = LeaseStub(self.channel)
        self.auth = AuthStub(self.channel)
        self.election = ElectionStub(self.channel)
        self.login = pb.AuthenticateRequest(name=user, password=password)
        self.token = ""

    async def follow(self, folder: bytes, handle: Handle) -> None:
        """Passes each key below folder/ to `handle`, and then each key that is put. A key may come twice."""
        key, end = folder + b"/", folder + b"0"  # "0" is the byte after "/".
        while True:
            revision = await self.list_keys(key, end, handle)
            create = pb.WatchCreateRequest(key=key, range_end=end, start_revision=revision + 1)
            await self.retry("Watch", partial(self.watch, create, handle))
            log.info("listing again after a compaction")

    async def list_keys(self, key: bytes, end: bytes, handle: Handle) -> int:
        """Returns the revision of the first page. Keys that are newer are left to a watch, so the list ends."""
        revision = 0
        while True:
            request = pb.RangeRequest(key=key, range_end=end, limit=PAGE_KEYS, max_mod_revision=revision)
            page = await self.call(self.kv.Range, request)
            revision = revision or page.header.revision
            for kv in page.kvs:
                await handle(kv)
            if not page.more:
                return revision
            key = page.kvs[-1].key + b"\0"

    async def watch(self, create: pb.WatchCreateRequest, handle: Handle, metadata: Metadata) -> None:
        """Advances create.start_revision, so that the next attempt resumes. Returns after a compaction."""
        stream = self.watches.Watch(iter([pb.WatchRequest(create_request=create)]), metadata=metadata)
        try:
            async for response in stream:
                if response.compact_revision:
                    return
                if response.canceled:  # An expired token is reported here, and not as a status.
                    raise failure(Code.ABORTED, response.cancel_reason)
                # A response can have many events.
                for event in response.events:
                    if event.type == Event.PUT:
                        await handle(event.kv)
                    create.start_revision = event.kv.mod_revision + 1
            raise failure(Code.UNAVAILABLE, "the stream has ended")
        finally:
            stream.cancel()

    async def call(self, method: Callable[..., Awaitable[Reply]], request: object, seconds: int = CALL_SECONDS) -> Reply:
        """Repeats a request until it is answered, so the request must be safe to repeat."""
        name = type(request).__name__
        return await self.retry(name, lambda metadata: method(request, metadata=metadata, timeout=seconds))

    async def retry(self, name: str, attempt: Callable[[Metadata], Awaitable[Reply]]) -> Reply:
        while True:
            try:
                return await attempt(await self.log_in())
            except AioRpcError as error:
                if not self.may_retry(error):
                    raise
                log.warning("retrying %s: %s: %s", name, error.code().name, error.details())
            await asyncio.sleep(0.2)

    def may_retry(self, error: AioRpcError) -> bool:
        """Has the retry rules. Texts come first, because Campaign gives most errors the code UNKNOWN."""
        text = error.details() or ""
        if NEEDS_LOGIN.search(text):
            self.token = ""
            return bool(self.login.name)
        return not REFUSED.search(text) and error.code() in TEMPORARY

    async def log_in(self) -> Metadata:
        """Gets a token if one is needed, and returns the metadata for a call."""
        # With hasleader, a member that is cut off ends the call instead of leaving it silent.
        metadata = Metadata(("hasleader", "true"))
        if self.login.name:
            if not self.token:
                self.token = (await self.auth.Authenticate(self.login, metadata=metadata, timeout=CALL_SECONDS)).token
            metadata.add("token", self.token)
        return metadata


def resolve(members: list[str]) -> list[str]:
    """Looks the names up only once, so prefer one name for all members if their addresses can change."""
    addresses = []
    for member in members:
        host, port = member.rsplit(":", 1)
        try:
            addresses.append(f"{socket.gethostbyname(host)}:{port}")
        except OSError as error:
            log.warning("leaving out %s: %s", member, error)
    if not addresses:
        raise OSError(f"none of {members} has an address")
    return addresses


def failure(code: Code, text: str) -> AioRpcError:
    return AioRpcError(code, Metadata(), Metadata(), text, "")
