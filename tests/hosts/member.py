"""A sole member, stele or etcd, as a child process under a host's conditions."""

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path

import gateway
from conditions import Condition
from hosts import ARBITRARY_USER


@dataclass(frozen=True)
class Footprint:
    anonymous_mib: float
    threads: int


class Member:
    def __init__(self, binary: Path, volume: Path, conditions: list[Condition]) -> None:
        os.chown(volume, ARBITRARY_USER, ARBITRARY_USER)
        self.log = volume / "log"
        self.conditions = conditions
        self.command = [word for condition in conditions for word in condition.wrapper()] + [
            str(binary),
            f"--data-dir={volume}/data",
            f"--listen-client-urls=http://{gateway.ADDRESS}",
            f"--advertise-client-urls=http://{gateway.ADDRESS}",
            "--listen-peer-urls=http://127.0.0.1:23800",
        ]

    @contextmanager
    def running(self) -> Iterator[None]:
        """The member must become healthy before the block, and stop cleanly after it."""
        with self.log.open("a") as log:
            # The caller's variables could tune the server or its allocator.
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log, cwd="/", env={"PATH": os.defpath})
        try:
            self.wait_until_healthy()
            yield
            self.stop()
        finally:
            self.process.kill()
            self.process.wait()

    def footprint(self) -> Footprint:
        self.require_alive()
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        status = dict(line.split(":", 1) for line in lines)
        return Footprint(int(status["RssAnon"].removesuffix("kB")) / 1024, int(status["Threads"]))

    def missing_conditions(self) -> list[str]:
        process = Path(f"/proc/{self.process.pid}")
        log = self.log.read_text()
        return [type(condition).__name__ for condition in self.conditions if not condition.is_in_force(process, log)]

    def evidence(self) -> list[str]:
        """The end of the log, without repeated lines and Go's stacks, and the exceeded limits."""
        log, _, _ = self.log.read_text().partition("\nruntime stack:")
        lines = list(dict.fromkeys(log.splitlines()))
        events = [event for condition in self.conditions for event in condition.events()]
        return [line[:300] for line in lines[-8:]] + events

    def wait_until_healthy(self) -> None:
        deadline = time.monotonic() + gateway.PATIENCE_SECONDS
        while time.monotonic() < deadline:
            self.require_alive()
            with suppress(OSError, HTTPException):
                gateway.get("/health")
                return
            time.sleep(0.1)
        raise TimeoutError(f"the member is not healthy after {gateway.PATIENCE_SECONDS} s")

    def stop(self) -> None:
        self.process.terminate()
        status = self.process.wait(gateway.PATIENCE_SECONDS)
        # etcd ends its shutdown by sending the signal to itself again.
        if status not in (0, -signal.SIGTERM):
            raise ChildProcessError(f"the member stopped with status {status}")

    def require_alive(self) -> None:
        if self.process.poll() is not None:
            raise ChildProcessError(f"the member exited with status {self.process.returncode}")
        if "panicked at" in self.log.read_text():
            raise ChildProcessError("a thread of the member panicked")
