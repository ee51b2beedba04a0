"""The members of one case: their calls, their files and their counters."""

import os
import re
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import gateway
from clock import ClockedProcesses
from gateway import Message
from servers import Cluster, Failure, NotYet

MIB = 1 << 20
STORE_SUFFIXES = (".sst", ".blob")
# The kinds are the tables of each of the five columns, and the blob files.
FIXED_FILES_PER_KIND = 24
FIXED_FILES = 6 * FIXED_FILES_PER_KIND
BYTES_PER_FURTHER_FILE = 2 * MIB


class Client(gateway.Client):
    def __init__(self, url: str) -> None:
        self.connection = HTTPConnection(url.removeprefix("http://"), timeout=gateway.PATIENCE_SECONDS)


class Members(Cluster):
    """Methods without a member's number apply to member 0."""

    processes: ClockedProcesses

    def __init__(self, processes: ClockedProcesses, binaries: dict[str, str], etcdctl: str, first_port: int) -> None:
        super().__init__(processes, binaries, etcdctl, first_port)
        self.kinds = ["stele" for _ in self.kinds]
        self.data_dir = processes.work / "member-0"
        self.report: list[str] = []

    def start_alone(self, kind: str = "stele") -> None:
        self.kinds[0] = kind
        self.options = [f"--initial-cluster=member-0={self.peer_urls[0]}"]
        self.start_member(0, "new")
        self.wait_until_serving(0)

    def wait_until_serving(self, member: int) -> None:
        def serves() -> bool:
            with suppress(OSError, HTTPException), self.connect(member) as client:
                client.call("kv/range", key=b"health")
                return True
            return False

        self.processes.poll(f"member-{member} serves", serves)

    def stop(self, member: int) -> None:
        if status := self.processes.stop(f"member-{member}"):
            raise Failure(f"member-{member} has stopped with status {status}")

    def connect(self, member: int = 0) -> closing[Client]:
        return closing(Client(self.client_urls[member]))

    def call(self, method: str, **request: object) -> Message:
        with self.connect() as client:
            return client.call(method, **request)

    def revision(self) -> int:
        return int(self.call("kv/range", key=b"health")["header"]["revision"])

    def metrics(self) -> str:
        with self.connect() as client:
            return client.send("GET", "/metrics").read().decode()

    def metric(self, name: str) -> float:
        return number_after(f"{name} ", self.metrics())

    def log(self, name: str = "member-0") -> str:
        return (self.processes.work / f"{name}.log").read_text()

    def proc(self) -> Path:
        return Path(f"/proc/{self.processes.running['member-0'].pid}")

    def memory_mib(self) -> float:
        return number_after("RssAnon:", (self.proc() / "status").read_text()) / 1024

    def cpu_ms(self, member: int = 0) -> float:
        # The formula of clock_getcpuclockid. /proc counts only in steps of 10 ms.
        clock = ~self.processes.running[f"member-{member}"].pid << 3 | 2
        return 1000 * time.clock_gettime(clock)

    def store_files(self, member: int = 0) -> dict[str, int]:
        """The size of each table and blob file."""
        sizes = {}
        for folder in self.processes.work.glob(f"member-{member}/member/snap/state*/"):
            for entry in os.scandir(folder):
                if entry.name.endswith(STORE_SUFFIXES):
                    with suppress(FileNotFoundError):
                        sizes[entry.path] = entry.stat().st_size
        return sizes

    def require_few_files(self, member: int = 0) -> None:
        sizes = self.store_files(member).values()
        limit = FIXED_FILES + sum(sizes) // BYTES_PER_FURTHER_FILE
        if not 0 < len(sizes) <= limit:
            raise NotYet(f"member-{member} has {len(sizes)} files for {sum(sizes) / MIB:.1f} MiB; the limit is {limit}")

    def require_no_storage_error(self) -> None:
        if errors := self.metric("stele_storage_background_errors"):
            raise Failure(f"{errors:.0f} flushes or compactions of RocksDB have failed")

    def moved_bytes(self) -> float:
        return self.metric("stele_storage_moved_value_bytes_total")

    def written_bytes(self) -> float:
        """Since the member's start. It includes the raft log, the archive and some writes to sockets."""
        return number_after("wchar:", (self.proc() / "io").read_text())

    def report_store(self, moment: str) -> None:
        sizes = self.store_files().values()
        self.report.append(
            f"{moment}: {len(sizes)} files of {sum(sizes) / MIB:.1f} MiB; {self.memory_mib():.0f} MiB of memory; "
            f"{self.written_bytes() / MIB:.1f} MiB written so far, with {self.moved_bytes() / MIB:.1f} MiB of moved values"
        )


def number_after(label: str, text: str) -> float:
    [number] = re.findall(rf"^{label}\s*(\S+)", text, re.MULTILINE)
    return float(number)
