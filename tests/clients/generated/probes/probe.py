"""The probe in Python; ../failover/calls.py says what a probe does. It uses the example's scheduler.py."""

import asyncio
import sys
import time
from pathlib import Path
from typing import Any

import scheduler
from etcdserverpb import rpc_pb2 as pb


async def report(method: Any, request: object) -> None:
    began_ms = time.time_ns() // 1_000_000
    code = await method(request, timeout=3).code()
    print(f"call {began_ms} {code.value[0]}", flush=True)


async def main() -> None:
    # Unlike the example, a probe leaves the retries of reads to gRPC.
    scheduler.SERVICE_CONFIG = Path("proto/service-config.json").read_text()
    kv = scheduler.Client(sys.argv[1]).kv
    async with asyncio.TaskGroup() as calls:
        while True:
            calls.create_task(report(kv.Range, pb.RangeRequest(key=b"python")))
            calls.create_task(report(kv.Put, pb.PutRequest(key=b"python")))
            await asyncio.sleep(0.1)


asyncio.run(main())
