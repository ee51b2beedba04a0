"""Runs steps within their time limits, and records each attempt. A failure does not stop later steps."""

import fcntl
import os
import random
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from history import FAILED, PASSED, TIMED_OUT, Attempt, History
from steps import Step, git

# The time that a stopped step has to remove its mounts, containers and servers.
CLEANUP_SECONDS = 60
# The statuses of timeout(1), after SIGTERM and after SIGKILL.
TIMEOUT_STATUSES = (124, -9)


@dataclass(frozen=True)
class Server:
    binary: Path
    # The name of the step that builds it, or None for a ready binary.
    step: str | None


class Runner:
    def __init__(self, results: Path, server: Server, prints_logs: bool) -> None:
        self.results = results
        self.server = server
        self.prints_logs = prints_logs
        self.passed: set[str] = set()
        self.processes: list[subprocess.Popen[bytes]] = []

    def run_all(self, steps: list[Step]) -> None:
        try:
            self.run_in_order(steps)
        finally:
            # After a signal, steps are still running. timeout(1) passes this on to all their processes.
            for process in self.processes:
                process.terminate()

    def run_in_order(self, steps: list[Step]) -> None:
        """At most one step runs in the background."""
        background = None
        for step in steps:
            if step.needs_server and not self.has_server():
                print(f"\n== {step.name}: not run, because {self.server.step} has not passed", flush=True)
                continue

            if background and (step.is_beside or step.is_alone):
                background.join()

            if step.is_beside:
                background = threading.Thread(target=self.run, args=[step], daemon=True)
                background.start()
            else:
                self.run(step)

        if background:
            background.join()

    def has_server(self) -> bool:
        return self.server.step is None or self.server.step in self.passed

    def run(self, step: Step) -> None:
        with self.machine_lock(step):
            history = History(self.results, step)
            attempt = self.attempt(step, history)
            history.add(attempt)

        if attempt.outcome == PASSED:
            self.passed.add(step.name)

        output = Path(attempt.log).read_text(errors="replace") if self.prints_logs else ""
        print(f"{output}== {step.name}: {attempt.outcome} after {attempt.seconds} s", flush=True)

    @contextmanager
    def machine_lock(self, step: Step) -> Iterator[None]:
        """Keeps a step that runs alone apart from the steps of other runners."""
        with (self.results / "lock").open("a") as file:
            fcntl.flock(file, fcntl.LOCK_EX if step.is_alone else fcntl.LOCK_SH)
            yield

    def attempt(self, step: Step, history: History) -> Attempt:
        commit = git("describe", "--always", "--dirty", "--exclude=*")
        seed = choose_seed(step, history)
        environment = self.environment(step, history, seed)

        history.folder.mkdir(exist_ok=True)
        log = history.folder / f"{len(history.attempts) + 1}.log"
        with_seed = f", with STELE_SEED={seed}" if seed else ""
        print(f"\n== {step.name}: {step.command}{with_seed}; the log is {log}", flush=True)

        limit = ["timeout", f"--kill-after={CLEANUP_SECONDS}", f"{step.limit_minutes}m"]
        begun = time.monotonic()
        with log.open("wb") as file:
            process = subprocess.Popen(
                [*limit, "bash", "-c", step.command],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=subprocess.STDOUT,
            )
        self.processes.append(process)
        status = process.wait()

        seconds = round(time.monotonic() - begun)
        return Attempt(history.fingerprint, commit, seed, outcome_of(status), seconds, str(log))

    def environment(self, step: Step, history: History, seed: str) -> dict[str, str]:
        environment = dict(os.environ)
        # A suite that can resume keeps its progress in this file.
        environment["STEP_PROGRESS"] = str(history.folder / f"{history.fingerprint}.progress")

        environment.pop("STELE_BINARY", None)
        if step.needs_server:
            environment["STELE_BINARY"] = str(self.server.binary)

        if seed:
            environment["STELE_SEED"] = seed
        else:
            # An unrelated change must not fail on a new random case. The crash and fault tests still draw seeds.
            environment["STELE_DIFF_FIRST"] = "1"
            environment["PROPTEST_RNG_SEED"] = "1"
        return environment


def choose_seed(step: Step, history: History) -> str:
    chosen = os.environ.get("STELE_SEED", "")
    if chosen or step.tier == "change":
        return chosen
    return history.failed_seed() or str(random.randrange(1, 10**9))


def outcome_of(status: int) -> str:
    if status == 0:
        return PASSED
    if status in TIMEOUT_STATUSES:
        return TIMED_OUT
    return FAILED
