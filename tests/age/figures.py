"""What is measured after a tenth of the year and at its end, and how much it may grow."""

import base64
import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from members import FIXED_FILES, MIB, STORE_SUFFIXES, Members


@dataclass(frozen=True)
class Figure:
    """The late value may be the early one times `factor`, plus `slack`, plus `per_mib` for each new MiB of live data."""

    name: str
    measure: Callable[[Members], float]
    factor: float = 1
    slack: float = 0
    per_mib: float = 0


@dataclass(frozen=True)
class Sample:
    live_mib: float
    values: dict[Figure, float]


def measure(members: Members) -> Sample:
    # Lets the member finish merges, forget removed peers, and drop the snapshot that it has sent.
    for _ in range(30):
        members.processes.advance(3)
        time.sleep(0.1)
    values = {figure: figure.measure(members) for figure in FIGURES}
    # The list of all keys comes last, because its response takes memory.
    return Sample(live_mib(members), values)


def compare(early: Sample, late: Sample) -> tuple[list[str], list[str]]:
    """Returns the lines of a table, and a line for each figure that has grown too much."""
    table = [
        f"{'':28}{'a tenth':>10}{'the end':>10}{'limit':>10}",
        f"{'live data, MiB':28}{early.live_mib:10.2f}{late.live_mib:10.2f}",
    ]
    faults = []
    new_mib = max(0, late.live_mib - early.live_mib)
    for figure in FIGURES:
        before = early.values[figure]
        after = late.values[figure]
        limit = before * figure.factor + figure.slack + figure.per_mib * new_mib
        table.append(f"{figure.name:28}{before:10.4g}{after:10.4g}{limit:10.4g}")
        if after > limit:
            faults.append(f"grows faster than the live data: {figure.name}")
    return table, faults


def live_mib(members: Members) -> float:
    pairs = members.call("kv/range", key=b"\0", range_end=b"\0")["kvs"]
    return sum(len(base64.b64decode(pair[part])) for pair in pairs for part in ("key", "value")) / MIB


def file_names(members: Members, folder: str) -> list[str]:
    return [name for _, _, names in os.walk(members.processes.work / folder) for name in names]


def other_files(members: Members) -> int:
    count = 0
    for folder, _, names in os.walk(members.data_dir):
        # The reserve follows the free space.
        if not folder.endswith("reserve.tmp"):
            count += sum(not name.endswith(STORE_SUFFIXES) for name in names)
    return count


def descriptors(members: Members) -> list[str]:
    """The target of each descriptor. That of a deleted file ends in "(deleted)"."""
    targets = []
    for link in (members.proc() / "fd").iterdir():
        with suppress(FileNotFoundError):
            targets.append(os.readlink(link))
    return targets


def other_descriptors(members: Members) -> int:
    return sum(not target.endswith(STORE_SUFFIXES) for target in descriptors(members))


def call_cpu_ms(members: Members, method: str, **request: object) -> float:
    """Takes the cheapest batch, because background work and a busy host only add CPU time."""
    batch_calls = 20
    costs = []
    with members.connect() as client:
        for _ in range(10):
            before = members.cpu_ms()
            for _ in range(batch_calls):
                client.call(method, **request)
            costs.append((members.cpu_ms() - before) / batch_calls)
    return min(costs)


def start_cpu_ms(members: Members) -> float:
    costs = []
    for _ in range(3):
        members.stop(1)
        members.start_member(1, "existing")
        members.wait_until_serving(1)
        costs.append(members.cpu_ms(1))
    return min(costs)


FIGURES = [
    Figure("tables and blob files", lambda members: len(members.store_files()), slack=FIXED_FILES, per_mib=0.5),
    Figure("their size, MiB", lambda members: sum(members.store_files().values()) / MIB, slack=4, per_mib=2),
    # A slack of 8 notices one leak for each of the nine later replacements.
    Figure("other files", other_files, slack=8),
    Figure("files of the archive", lambda members: len(file_names(members, "archive")), factor=3, slack=30),
    Figure("descriptors", lambda members: len(descriptors(members)), slack=FIXED_FILES, per_mib=0.5),
    Figure("those not on the store", other_descriptors, slack=8),
    # The slack is for the caches and the allocator's arenas, which are still filling after a tenth.
    Figure("memory, MiB", Members.memory_mib, slack=8, per_mib=2),
    # CPU times vary with the load of the host. A cost that follows the age would grow tenfold.
    Figure("CPU of a status, ms", lambda members: call_cpu_ms(members, "maintenance/status"), factor=3),
    Figure("CPU of a put, ms", lambda members: call_cpu_ms(members, "kv/put", key=b"probe", value=b"1"), factor=3),
    Figure(
        "CPU of a list, ms",
        lambda members: call_cpu_ms(members, "kv/range", key=b"\0", range_end=b"\0", limit=10),
        factor=3,
        per_mib=1,
    ),
    Figure("CPU of a start, ms", start_cpu_ms, factor=3),
    # Measured last, because a first call can add series. Counters also gain digits.
    Figure("/metrics, KiB", lambda members: len(members.metrics()) / 1024, slack=6),
]
