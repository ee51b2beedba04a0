"""Runs steps within their time limits, and records each attempt. A failure does not stop later steps."""

import fcntl
import hashlib
import os
import random
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import processes
from history import FAILED, PASSED, TIMED_OUT, UNFINISHED, Attempt, History
from steps import Step, git


@dataclass(frozen=True)
class Server:
    binary: Path
    # The step that builds it, or None for a ready binary.
    step: Step | None

    def digest(self) -> bytes | None:
        return hashlib.sha256(self.binary.read_bytes()).digest() if self.binary.exists() else None


class Runner:
    def __init__(self, results: Path, server: Server, prints_logs: bool) -> None:
        self.results = results
        self.server = server
        # Another clone with the same target directory can replace the binary.
        self.server_digest = server.digest()
        self.prints_logs = prints_logs
        # The fingerprint of each step that has passed in this run.
        self.passed: dict[str, str] = {}
        self.running: set[processes.Process] = set()
        self.is_stopping = False

    def run_all(self, steps: list[Step]) -> None:
        try:
            self.run_in_order(steps)
        finally:
            # After a signal, a step may still run in the background.
            self.is_stopping = True
            for process in self.running.copy():
                processes.stop(process)

    def run_in_order(self, steps: list[Step]) -> None:
        """At most one step runs in the background."""
        background = None
        for step in steps:
            if background and (step.is_beside or step.is_alone):
                background.join()

            if step.is_beside:
                background = threading.Thread(target=self.run, args=[step], daemon=True)
                background.start()
            else:
                self.run(step)

        if background:
            background.join()

    def run(self, step: Step) -> None:
        (self.results / step.name).mkdir(exist_ok=True)
        # Other runners may use the same results.
        with (
            locked(self.results / step.name / "lock", is_exclusive=True, waiter=step),
            locked(self.results / "lock", is_exclusive=step.is_alone, waiter=step),
        ):
            history = History(self.results, step)
            if step.needs_server and not self.has_current_server():
                print(f"\n== {step.name}: not run, because no server was built from today's sources", flush=True)
                return
            attempt = self.attempt(step, history)
            if step == self.server.step:
                self.server_digest = self.server.digest()

        if attempt.outcome == PASSED:
            self.passed[step.name] = attempt.fingerprint

        output = Path(attempt.log).read_text(errors="replace") if self.prints_logs else ""
        print(f"{output}== {step.name}: {attempt.outcome} after {attempt.seconds} s", flush=True)

    def has_passed(self, step: Step) -> bool:
        """Whether the step has passed in this run, and on the sources as they are now."""
        return self.passed.get(step.name) == step.fingerprint()

    def has_current_server(self) -> bool:
        is_built = self.server.step is None or self.has_passed(self.server.step)
        return is_built and not self.is_server_replaced()

    def is_server_replaced(self) -> bool:
        return self.server.digest() != self.server_digest

    def attempt(self, step: Step, history: History) -> Attempt:
        commit = git("describe", "--always", "--dirty", "--exclude=*")
        seed = choose_seed(step, history)
        log = history.folder / f"{len(history.attempts) + 1}.log"
        with_seed = f", with STELE_SEED={seed}" if seed else ""
        print(f"\n== {step.name}: {step.command}{with_seed}; the log is {log}", flush=True)

        attempt = Attempt(history.fingerprint, commit, seed, UNFINISHED, 0, str(log))
        history.record(attempt)

        begun = time.monotonic()
        process = processes.start(step, self.environment(step, history, seed), log)
        self.running.add(process)
        try:
            status = processes.wait(process)
        finally:
            # The locks must outlast the step's processes, also after a signal.
            processes.stop(process)
            self.running.remove(process)

        has_changed = step.fingerprint() != history.fingerprint or (step.needs_server and self.is_server_replaced())
        if status == 0 and has_changed:
            print(f"\n== {step.name}: its sources or its server changed while it ran", flush=True)
        elif not self.is_stopping:
            attempt = replace(attempt, outcome=outcome_of(status), seconds=round(time.monotonic() - begun))
            history.record(attempt)
        return attempt

    def environment(self, step: Step, history: History, seed: str) -> dict[str, str]:
        environment = dict(os.environ)
        # A suite that can resume keeps its progress in this file.
        environment["STEP_PROGRESS"] = str(history.folder / f"{history.fingerprint}.progress")

        environment.pop("STELE_BINARY", None)
        if step.needs_server:
            environment["STELE_BINARY"] = str(self.server.binary)

        if seed:
            environment["STELE_SEED"] = seed
            environment["PROPTEST_RNG_SEED"] = seed
        else:
            # An unrelated change must not fail on a new random case. The crash and fault tests still draw seeds.
            environment["STELE_DIFF_FIRST"] = "1"
            environment["PROPTEST_RNG_SEED"] = "1"
        return environment


@contextmanager
def locked(path: Path, is_exclusive: bool, waiter: Step) -> Iterator[None]:
    kind = fcntl.LOCK_EX if is_exclusive else fcntl.LOCK_SH
    with path.open("a") as file:
        try:
            fcntl.flock(file, kind | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"\n== {waiter.name}: waiting for another runner, which holds {path}", flush=True)
            fcntl.flock(file, kind)
        yield


def choose_seed(step: Step, history: History) -> str:
    chosen = os.environ.get("STELE_SEED", "")
    if chosen or step.tier == "change":
        return chosen
    return history.failed_seed() or str(random.randrange(1, 10**9))


def outcome_of(status: int) -> str:
    if status == 0:
        return PASSED
    if status in processes.TIMEOUT_STATUSES:
        return TIMED_OUT
    return FAILED
