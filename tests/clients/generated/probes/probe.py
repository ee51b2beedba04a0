"""The probe in Python; ../failover/calls.py says what a probe does. It uses the example's connect.py."""

import sys
import time
from typing import Any

from connect import connect
from etcdserverpb import rpc_pb2 as pb
from etcdserverpb.rpc_pb2_grpc import KVStub


def report(method: Any, request: object) -> None:
    began_ms = time.time_ns() // 1_000_000
    call = method.future(request, timeout=3)
    call.add_done_callback(lambda _: print(f"call {began_ms} {call.code().value[0]}\n", end="", flush=True))


kv = KVStub(connect(sys.argv[1]))
while True:
    report(kv.Range, pb.RangeRequest(key=b"python"))
    report(kv.Put, pb.PutRequest(key=b"python"))
    time.sleep(0.1)
