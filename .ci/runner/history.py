"""Keeps the attempts of a step, and derives the step's result from them.

Each step has a folder with one log for each attempt. attempts.jsonl gets one line when an attempt begins,
and one when it ends. An attempt counts only for the sources on which it began.
"""

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from steps import Step

PASSED = "passed"
FAILED = "FAILED"
TIMED_OUT = "TIMED OUT"
UNFINISHED = "unfinished"
FLAKY = "flaky"
OUTDATED = "outdated"
NOT_RUN = "not run"


@dataclass(frozen=True)
class Attempt:
    fingerprint: str
    commit: str
    # Empty if the step has fixed seeds.
    seed: str
    outcome: str
    seconds: int
    log: str

    def has_failed(self) -> bool:
        return self.outcome in (FAILED, TIMED_OUT)


class History:
    """The attempts of one step, as seen from today's sources."""

    def __init__(self, results: Path, step: Step) -> None:
        self.folder = results / step.name
        self.fingerprint = step.fingerprint()
        self.file = self.folder / "attempts.jsonl"

        lines = self.file.read_text().splitlines() if self.file.exists() else []
        try:
            records = [Attempt(**json.loads(line)) for line in lines]
        except json.JSONDecodeError as error:
            raise SystemExit(f"{self.file} has a damaged line; remove it: {error.doc}") from error

        last_records = {record.log: record for record in records}
        self.attempts = list(last_records.values())

    def record(self, attempt: Attempt) -> None:
        with self.file.open("a") as file:
            file.write(json.dumps(asdict(attempt)) + "\n")

    def current(self) -> list[Attempt]:
        return [attempt for attempt in self.attempts if attempt.fingerprint == self.fingerprint]

    def failures(self) -> list[Attempt]:
        return [attempt for attempt in self.current() if attempt.has_failed()]

    def result(self) -> str:
        current = self.current()
        if not current:
            return OUTDATED if self.attempts else NOT_RUN

        outcome = current[-1].outcome
        if outcome == PASSED and self.failures():
            return FLAKY
        return outcome

    def has_passed(self) -> bool:
        return self.result() in (PASSED, FLAKY)

    def failed_seed(self) -> str:
        """The seed of the last attempt, unless that has passed. A pass with another seed would hide the failure."""
        if self.attempts and self.attempts[-1].outcome != PASSED:
            return self.attempts[-1].seed
        return ""
