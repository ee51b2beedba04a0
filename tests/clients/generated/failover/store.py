"""The test's own client. It shares no code with the examples, so that their mistakes cannot hide."""

import time
from collections.abc import Callable
from typing import Any, TypeVar

import grpc
from etcdserverpb import rpc_pb2 as pb
from etcdserverpb.rpc_pb2_grpc import AuthStub, KVStub
from servers import PATIENCE_SECONDS, Failure

PASSWORD = "secret"
CALL_SECONDS = 2

Reply = TypeVar("Reply")


class Store:
    """Calls one member as root. After any error, it logs in on the next member and repeats the call."""

    def __init__(self, urls: list[str]) -> None:
        options = [("grpc.max_reconnect_backoff_ms", 500)]
        self.channels = [grpc.insecure_channel(url.removeprefix("http://"), options) for url in urls]
        self.member = 0
        self.token = ""

    def close(self) -> None:
        for channel in self.channels:
            channel.close()

    def read(self, folder: str) -> pb.RangeResponse:
        request = pb.RangeRequest(key=f"{folder}/".encode(), range_end=f"{folder}0".encode())
        return self._call(lambda kv, options: kv.Range(request, **options))

    def create(self, keys: list[str], unless_exists: str) -> None:
        """Creates the keys in one revision. The key `unless_exists` is the receipt."""
        absent = pb.Compare(key=unless_exists.encode(), target=pb.Compare.CREATE, create_revision=0)
        puts = [pb.RequestOp(request_put=pb.PutRequest(key=key.encode())) for key in [unless_exists, *keys]]
        self._call(lambda kv, options: kv.Txn(pb.TxnRequest(compare=[absent], success=puts), **options))

    def delete(self, key: bytes) -> None:
        self._call(lambda kv, options: kv.DeleteRange(pb.DeleteRangeRequest(key=key), **options))

    def _call(self, attempt: Callable[[KVStub, dict[str, Any]], Reply]) -> Reply:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            member = self.member
            channel = self.channels[member]
            try:
                if not self.token:
                    login = pb.AuthenticateRequest(name="root", password=PASSWORD)
                    self.token = AuthStub(channel).Authenticate(login, timeout=CALL_SECONDS).token
                return attempt(KVStub(channel), {"metadata": [("token", self.token)], "timeout": CALL_SECONDS})
            except grpc.RpcError as error:
                if time.monotonic() > deadline:
                    raise Failure(f"the test's own call keeps failing: {error}") from None
            self.member = (member + 1) % len(self.channels)
            self.token = ""
            time.sleep(0.05)
