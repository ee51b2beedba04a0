"""Samples the members' memory and files, and checks that they level off.

Both rise and fall with compactions, flushes and new log files, so the check compares peaks. The run
is cut into thirds by the bytes written. The peak of the last third may exceed the earlier peak by a
quarter of the bytes written in a third. A member that frees nothing grows by four times that.
"""

import os
import time
from dataclasses import dataclass
from pathlib import Path

from faults import LONG_LIVED_MEMBER
from servers import MEMBERS
from target import Target
from worker import Worker
from writers import Updater

MIB = 1 << 20
COMPACTION_SECONDS = 15
# A third must span several compactions, and more than one of etcd's log files of 64 MiB.
MIN_THIRD_SECONDS = 4 * COMPACTION_SECONDS
MIN_THIRD_BYTES = 96 * MIB
# With the default limits, this light load would still be filling logs and caches after an hour.
MEMBER_OPTIONS = {
    "etcd": ["--snapshot-catchup-entries=500", "--max-wals=2", "--max-snapshots=2"],
    "stele": ["--snapshot-catchup-entries=500", f"--stele-cache-bytes={32 * MIB}"],
}
APISERVER_OPTIONS = [f"--etcd-compaction-interval={COMPACTION_SECONDS}s", "--event-ttl=1m"]


@dataclass(frozen=True)
class Sample:
    time: float
    written_bytes: int
    # The bytes of each series.
    sizes: dict[str, int]


class Footprint(Worker):
    def __init__(self, target: Target, updater: Updater) -> None:
        super().__init__(pause_seconds=2)
        self.target = target
        self.updater = updater
        self.samples: list[Sample] = []

    def step(self) -> None:
        memory = [self._memory_bytes(member) for member in MEMBERS]
        files = [file_bytes(self.target.work / f"member-{member}") for member in MEMBERS]
        sizes = {
            "memory of the long-lived member": memory[LONG_LIVED_MEMBER],
            "memory of the largest member": max(memory),
            "files of the long-lived member": files[LONG_LIVED_MEMBER],
            "files of the largest member": max(files),
        }
        self.samples.append(Sample(time.monotonic(), self.updater.written_bytes, sizes))

    def _memory_bytes(self, member: int) -> int:
        """Returns the anonymous resident memory, or 0 while the member is down."""
        process = self.target.processes.running.get(f"member-{member}")
        if process is None:
            return 0
        try:
            status = Path(f"/proc/{process.pid}/status").read_text()
        except (FileNotFoundError, ProcessLookupError):
            return 0
        for line in status.splitlines():
            if line.startswith("RssAnon:"):
                return int(line.split()[1]) * 1024
        # The process has exited, and has not been reaped yet.
        return 0


class Growth:
    """The peaks of each series in the thirds of a run."""

    def __init__(self, samples: list[Sample]) -> None:
        self.third_seconds = (samples[-1].time - samples[0].time) / 3
        self.third_bytes = samples[-1].written_bytes // 3
        self.peaks = {series: [0, 0, 0] for series in samples[0].sizes}
        for sample in samples:
            third = min(sample.written_bytes // max(self.third_bytes, 1), 2)
            for series, size in sample.sizes.items():
                self.peaks[series][third] = max(self.peaks[series][third], size)

    def can_be_judged(self) -> bool:
        return self.third_seconds >= MIN_THIRD_SECONDS and self.third_bytes >= MIN_THIRD_BYTES

    def violations(self) -> list[str]:
        if not self.can_be_judged():
            return []
        limit = self.third_bytes // 4
        found = []
        for series, (first, second, last) in self.peaks.items():
            growth = last - max(first, second)
            if growth > limit:
                found.append(
                    f"the {series} grew by {growth // MIB} MiB in the last third,"
                    f" and the limit is {limit // MIB} MiB"
                )
        return found

    def verdict(self) -> str:
        if not self.can_be_judged():
            return "too short to judge"
        return "NO" if self.violations() else "yes"


def file_bytes(folder: Path) -> int:
    """Returns the allocated size of the files below a folder that a running member changes."""
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            try:
                total += Path(parent, name).stat().st_blocks * 512
            except FileNotFoundError:
                # The member has deleted it since the listing.
                continue
    return total
