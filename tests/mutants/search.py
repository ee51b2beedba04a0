"""Finds a failing test for each mutant.

Each test first runs without mutants, which shows its duration and the switches that it passes. Then the tests run
from the quickest on, each with all mutants that it reaches and that no test has found yet. If it fails, the halves of that
group are tried in turn. If it passes, the mutants that others have kept it from reaching are tried again.
One mutant can also undo the effect of another, so a second round repeats the tests whose mutants have become fewer.
That is no guarantee: before you write a test for a survivor, plant it by hand.
A mutant is found if a test fails or hangs twice with that mutant alone, and then passes without it.
"""

import os
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from listing import Mutant
from planting import Build

# These find the most for their time. The other programs run only while a mutant is left.
FIRST_PROGRAMS = ("lib", "it", "sim")
# It reads the sources, and so fails for any mutant.
SKIPPED_PROGRAM = "tidy"
# This test runs all scripts, which takes too long to repeat. So each script counts as a test.
SCRIPTS_TEST = "scripts_against_a_single_member"

ROUNDS = 2

# The limit without mutants.
LIMIT_SECONDS = 900.0
# With mutants, a test hangs if it takes this much longer. A busy machine must not look like a hang.
HANG_FACTOR = 4
HANG_MARGIN_SECONDS = 15
# A mutant can allocate without end.
DATA_LIMIT_BYTES = 6 << 30


@dataclass(frozen=True)
class Test:
    program: Path
    name: str
    script: str | None = None

    def __str__(self) -> str:
        return f"the script {self.script}" if self.script else self.name


@dataclass(frozen=True)
class Survey:
    """What a test does without mutants."""

    test: Test
    seconds: float
    reached: frozenset[int]


def find_failing_tests(mutants: list[Mutant], build: Build) -> dict[Mutant, Test]:
    search = Search(mutants, build)
    later = sorted(build.programs.keys() - {*FIRST_PROGRAMS, SKIPPED_PROGRAM})

    # Many tests wait for timers and disks, so two run per core.
    with ThreadPoolExecutor(2 * len(os.sched_getaffinity(0))) as pool:
        for name in (*FIRST_PROGRAMS, *later):
            if not search.left:
                break
            print(f"{len(search.left)} mutants are left for the tests of {name}", flush=True)

            outcomes = pool.map(search.survey, list_tests(build.programs[name], build.source))
            surveys = sorted(filter(None, outcomes), key=lambda survey: survey.seconds)
            for _ in range(ROUNDS):
                list(pool.map(search.try_test, surveys))
    return search.found


def list_tests(program: Path, source: Path) -> list[Test]:
    names = sorted(names_of(program) - names_of(program, "--ignored"))
    tests = [Test(program, name) for name in names if name != SCRIPTS_TEST]

    if SCRIPTS_TEST in names:
        root = source / "tests/scripts"
        scripts = sorted(path.relative_to(root) for path in root.glob("*/**/*") if path.is_file())
        tests += [Test(program, SCRIPTS_TEST, str(script)) for script in scripts]
    return tests


def names_of(program: Path, *options: str) -> set[str]:
    output = subprocess.run([program, "--list", *options], check=True, stdout=subprocess.PIPE, text=True).stdout
    return {line.removesuffix(": test") for line in output.splitlines() if line.endswith(": test")}


class Search:
    def __init__(self, mutants: list[Mutant], build: Build) -> None:
        self.source = build.source
        # The mutants that no test has found yet, by the number of their switch.
        self.left = {build.switches[mutant]: mutant for mutant in mutants}
        self.found: dict[Mutant, Test] = {}
        # The mutants with which each test has begun its last round.
        self.tried: dict[Test, list[int]] = {}

    def survey(self, test: Test) -> Survey | None:
        began = time.monotonic()
        reached = self.run(test, [], LIMIT_SECONDS)
        if reached is None:
            print(f"NOT USED, because it fails without mutants: {test}", flush=True)
            return None
        return Survey(test, time.monotonic() - began, reached)

    def try_test(self, survey: Survey) -> None:
        numbers = [number for number in sorted(survey.reached) if number in self.left]
        if numbers != self.tried.get(survey.test):
            self.tried[survey.test] = numbers
            self.try_group(survey, numbers)

    def try_group(self, survey: Survey, numbers: list[int]) -> None:
        numbers = [number for number in numbers if number in self.left]
        if not numbers:
            return

        limit_seconds = HANG_FACTOR * survey.seconds + HANG_MARGIN_SECONDS
        reached = self.run(survey.test, numbers, limit_seconds)
        if reached is not None:
            hidden = [number for number in numbers if number not in reached]
            if hidden != numbers:
                self.try_group(survey, hidden)
        elif len(numbers) > 1:
            middle = len(numbers) // 2
            self.try_group(survey, numbers[:middle])
            self.try_group(survey, numbers[middle:])
        elif self.fails_only_with(survey.test, numbers[0], limit_seconds):
            self.record(survey.test, numbers[0])

    def fails_only_with(self, test: Test, number: int, limit_seconds: float) -> bool:
        if self.run(test, [number], limit_seconds) is not None:
            return False
        if self.run(test, [], limit_seconds) is None:
            print(f"NOT COUNTED, because it now fails without mutants too: {test}", flush=True)
            return False
        return True

    def record(self, test: Test, number: int) -> None:
        # Another thread may have found it meanwhile.
        mutant = self.left.pop(number, None)
        if mutant:
            self.found[mutant] = test
            print(f"found {mutant.name}\n    by {test}", flush=True)

    def run(self, test: Test, numbers: list[int], limit_seconds: float) -> frozenset[int] | None:
        """Runs a test with these mutants. Returns the switches that it has passed, or None if it fails."""
        # A killed test leaves its files behind, so it gets a folder of its own. Its reaper kills its servers.
        with tempfile.TemporaryDirectory(prefix="m", ignore_cleanup_errors=True) as scratch:
            record = Path(scratch, "reached")
            record.touch()
            # One test runs its server as another user.
            os.chmod(scratch, 0o1777)
            record.chmod(0o666)

            variables = {
                "STELE_CASES_PERCENT": os.environ.get("STELE_CASES_PERCENT", "10"),
                "STELE_MUTANTS": ",".join(str(number) for number in numbers),
                "STELE_MUTANTS_REACHED": str(record),
                "STELE_SCRIPTS": test.script or "*",
                "TMPDIR": scratch,
                # proptest would otherwise shrink each failure, and write its seed into the sources.
                "PROPTEST_MAX_SHRINK_ITERS": "0",
                "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1",
            }
            try:
                subprocess.run(
                    ["prlimit", f"--data={DATA_LIMIT_BYTES}", "--core=0", test.program, "--exact", test.name],
                    cwd=self.source,
                    env=os.environ | variables,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    timeout=limit_seconds,
                    check=True,
                )
            except (subprocess.CalledProcessError, subprocess.TimeoutExpired):
                return None
            return frozenset(int(line) for line in record.read_text().splitlines())
