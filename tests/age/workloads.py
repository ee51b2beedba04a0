"""What clients do on one day. Each workload has small values, and large ones for the blob files."""

import random
from collections.abc import Callable

from clock import CHECKS_AFTER_COMPACTION, CHECKS_PER_HOUR
from members import Members
from servers import MEMBERS

SMALL_BYTES = 200
LARGE_BYTES = 2048

Workload = Callable[[Members, int], None]


def growing(members: Members, day: int) -> None:
    """Nobody deletes or compacts, so only the hourly flush writes files."""
    put(members, {f"index/{day:04}": SMALL_BYTES, f"releases/{day:04}": LARGE_BYTES})
    run_idle_checks(members, CHECKS_PER_HOUR + 1)


def kubernetes(members: Members, day: int) -> None:
    """Overwrites leases and pods. Events expire, and a secret stays."""
    put(members, {f"leases/{node}": SMALL_BYTES for node in range(20)})
    put(members, {f"pods/{(5 * day + pod) % 100}": LARGE_BYTES for pod in range(5)})
    put(members, {f"secrets/{day:04}": LARGE_BYTES})
    lease = members.call("lease/grant", TTL=3600)["ID"]
    put(members, {f"events/{day:04}/{event}": SMALL_BYTES for event in range(5)}, lease)
    compact(members)


def queue(members: Members, day: int) -> None:
    """Each key has a new name, and lives for a day."""
    put(members, {f"jobs/{day:04}/{job}": SMALL_BYTES if job % 5 else LARGE_BYTES for job in range(50)})
    members.call("kv/deleterange", key=b"jobs/", range_end=b"jobs/%04d" % day)
    compact(members)


def idle(members: Members, day: int) -> None:
    if day == 0:
        growing(members, day)
    run_idle_checks(members, CHECKS_AFTER_COMPACTION)


def put(members: Members, sizes: dict[str, int], lease: str = "0") -> None:
    puts = [{"key": key.encode(), "value": random.randbytes(size), "lease": lease} for key, size in sizes.items()]
    members.call("kv/txn", success=[{"request_put": each} for each in puts])


def compact(members: Members) -> None:
    members.call("kv/compaction", revision=members.revision(), physical=True)
    run_idle_checks(members, CHECKS_AFTER_COMPACTION)


def run_idle_checks(members: Members, count: int) -> None:
    # After a linearizable read, a follower has applied the writes that it is to flush.
    for member in MEMBERS:
        members.wait_until_serving(member)
    members.processes.run_idle_checks(count)
