"""Processes whose time the test moves forward. clock.c is the other side."""

import ctypes
import mmap
import signal
import time
from collections.abc import Callable
from pathlib import Path

from servers import PATIENCE_SECONDS, Failure, Processes

# In src/cluster/consensus/threads/trim.rs, a flush follows a compaction or any write within so many checks.
CHECKS_AFTER_COMPACTION = 4
CHECKS_PER_HOUR = 7200

LIBC = ctypes.CDLL(None)


class Control(ctypes.Structure):
    _fields_ = [
        ("offset_seconds", ctypes.c_long),
        ("requested_checks", ctypes.c_long),
        ("finished_checks", ctypes.c_long),
        ("trim_thread_id", ctypes.c_long),
    ]


class ClockedProcesses(Processes):
    def __init__(self, work: Path, library: Path) -> None:
        super().__init__(work)
        self.library = library
        self.offset_seconds = 0
        self.controls: dict[str, Control] = {}

    def start(self, name: str, command: list[str]) -> None:
        path = self.work / f"{name}.clock"
        path.write_bytes(bytes(Control(self.offset_seconds)))
        with path.open("r+b") as file:
            self.controls[name] = Control.from_buffer(mmap.mmap(file.fileno(), 0))
        super().start(name, ["env", f"LD_PRELOAD={self.library}", f"STELE_AGE_CLOCK={path}", *command])

    def advance(self, seconds: int) -> None:
        """Calls in flight may time out."""
        self.offset_seconds += seconds
        for control in self.controls.values():
            control.offset_seconds = self.offset_seconds

    def run_idle_checks(self, count: int) -> None:
        """Returns when each member has made so many checks, and the flushes that they cause."""
        for name in self.running:
            self.controls[name].requested_checks += count
        self.poll("the thread stele-trim has made its checks", self._wake_unfinished)

    def poll(self, claim: str, is_true: Callable[[], bool]) -> None:
        """Like `retry`, for waits of milliseconds."""
        begun = time.monotonic()
        while not self.retry(is_true):
            waited = time.monotonic() - begun
            if waited > PATIENCE_SECONDS:
                raise Failure(f"not true after {PATIENCE_SECONDS} s: {claim}")
            # A check may advance the clock, and the member rests for four times the checks that its work took.
            time.sleep(min(0.001 + waited / 10, 0.01))

    def _wake_unfinished(self) -> bool:
        """Returns true if all members have finished their checks."""
        have_finished = True
        for name, process in self.running.items():
            control = self.controls[name]
            if control.finished_checks < control.requested_checks:
                LIBC.tgkill(process.pid, control.trim_thread_id, signal.SIGURG)
                have_finished = False
        return have_finished
