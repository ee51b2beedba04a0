"""Prints the report: why steps have failed, and then one row for each step."""

import subprocess
from pathlib import Path

from history import Attempt, History
from steps import Step

# Enough for an assertion and the errors of make after it.
LAST_LINES = 20


def print_report(results: Path, steps: list[Step]) -> None:
    histories = {step.name: History(results, step) for step in steps}
    for name, history in histories.items():
        for attempt in history.failures()[-1:]:
            print_failure(name, attempt)

    print()
    print_row("step", "result", "commit", "seconds")
    for name, history in histories.items():
        attempts = history.current() or history.attempts
        if attempts:
            print_row(name, history.result(), attempts[-1].commit, str(attempts[-1].seconds))
        else:
            print_row(name, history.result(), "", "")


def print_all_failures(results: Path, steps: list[Step]) -> None:
    """Includes those of earlier sources, because any commit resets the results of the tier "change"."""
    for step in steps:
        for attempt in History(results, step).attempts:
            if attempt.has_failed():
                print(f"failure: {step.name} on {attempt.commit}; see {attempt.log}")


def print_row(step: str, result: str, commit: str, seconds: str) -> None:
    print(f"{step:20} {result:10} {commit:15} {seconds:>7}".rstrip())


def print_failure(name: str, attempt: Attempt) -> None:
    with_seed = f", with STELE_SEED={attempt.seed}" if attempt.seed else ""
    print(f"\n== {name}: {attempt.outcome} on {attempt.commit}{with_seed}. The end of {attempt.log}:")

    log = Path(attempt.log)
    if not log.exists():
        print("    (the log has been deleted)")
        return

    lines = log.read_text(errors="replace").splitlines()
    for line in lines[-LAST_LINES:]:
        print(f"    {line}")

    summary = subprocess.run(
        ["awk", "-f", "scripts/test-summary.awk", attempt.log], check=True, stdout=subprocess.PIPE, errors="replace"
    )
    for line in summary.stdout.splitlines():
        if not line.startswith("total:"):
            print(f"{name}: {line}")
