"""A demo of scheduler.py: runs one copy of the scheduler, submits jobs, and prints their assignments.

docs/use/three-members.md has the command that runs it, and examples/README.md its variables.
"""

import asyncio
import logging
import os
import signal
import sys
import time
import uuid
from contextlib import suppress

from etcdserverpb import rpc_pb2 as pb
from mvccpb.kv_pb2 import KeyValue
from scheduler import Client, Scheduler, created_at

# The demo fails if a job waits for this long.
PATIENCE_SECONDS = 120


async def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    client = Client(setting("STELE_ENDPOINT", "localhost:2379"), setting("STELE_USER"), setting("STELE_PASSWORD"))
    name = setting("STELE_SCHEDULER", "demo").encode()
    scheduler = Scheduler(client, name, seconds("STELE_TTL", "30"), choose_worker)
    duration = seconds("STELE_SECONDS", "1")

    tasks = [asyncio.create_task(scheduler.run())]
    if duration > 0:
        tasks.append(asyncio.create_task(run_jobs(client, name, duration)))
    for number in signal.SIGINT, signal.SIGTERM:
        asyncio.get_running_loop().add_signal_handler(number, tasks[0].cancel)

    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    await client.channel.close()
    for task in tasks:
        with suppress(asyncio.CancelledError):
            task.result()


def choose_worker(job: KeyValue, token: int) -> bytes:
    """Passes the token on, so that a worker can refuse the orders of a former leader."""
    return b"worker-%d, token %d" % (job.mod_revision % 3, token)


async def run_jobs(client: Client, name: bytes, duration: int) -> None:
    end = time.monotonic() + duration
    while time.monotonic() < end:
        async with asyncio.timeout(PATIENCE_SECONDS):
            await run_job(client, name)


async def run_job(client: Client, name: bytes) -> None:
    """Submits a job, and waits for its assignment."""
    job = uuid.uuid4().hex
    queued, assigned = name + b"/queue/" + job.encode(), name + b"/assigned/" + job.encode()

    # The compares make this write safe to repeat, even after the job has left the queue.
    submit = pb.TxnRequest(
        compare=[created_at(queued, 0), created_at(assigned, 0)],
        success=[pb.RequestOp(request_put=pb.PutRequest(key=queued))],
    )
    await client.call(client.kv.Txn, submit)
    while True:
        await asyncio.sleep(0.1)
        if found := (await client.call(client.kv.Range, pb.RangeRequest(key=assigned))).kvs:
            print(f"job {job}: {found[0].value.decode()}", flush=True)
            return


def setting(variable: str, otherwise: str = "") -> str:
    return os.environ.get(variable) or otherwise


def seconds(variable: str, otherwise: str) -> int:
    text = setting(variable, otherwise)
    if not text.isdecimal():
        sys.exit(f'{variable} is "{text}", but must be a whole number of seconds')
    return int(text)


if __name__ == "__main__":
    asyncio.run(main())
