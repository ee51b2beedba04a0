"""Finds a failing test for each mutant.

Each test first runs without mutants, which shows its duration and the switches that it passes. Then the tests run
from the quickest on, each with all mutants that it reaches and that no test has found yet. If it fails, the halves of that
group are tried in turn. A mutant is found if a test fails or hangs twice with that mutant alone.

Two mutants can hide each other, so a reported survivor may be none. A run with fewer mutants shows that.
"""

import os
import signal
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
    seconds: float
    reached: frozenset[int]


def find_failing_tests(mutants: list[Mutant], build: Build) -> dict[Mutant, str]:
    search = Search(mutants, build)
    later = sorted(build.programs.keys() - {*FIRST_PROGRAMS, SKIPPED_PROGRAM})

    # Many tests wait for timers and disks, so two run per core.
    with ThreadPoolExecutor(2 * len(os.sched_getaffinity(0))) as pool:
        for name in (*FIRST_PROGRAMS, *later):
            if not search.left:
                break
            print(f"{len(search.left)} mutants are left for the tests of {name}", flush=True)

            program = build.programs[name]
            surveys = [pool.submit(search.survey, program, test) for test in list_tests(program)]
            tests = [test for survey in surveys if (test := survey.result())]
            tests.sort(key=lambda test: test.seconds)
            list(pool.map(search.try_test, tests))
    return search.found


def list_tests(program: Path) -> list[str]:
    return sorted(names_of(program) - names_of(program, "--ignored"))


def names_of(program: Path, *options: str) -> set[str]:
    output = subprocess.run([program, "--list", *options], check=True, stdout=subprocess.PIPE, text=True).stdout
    return {line.removesuffix(": test") for line in output.splitlines() if line.endswith(": test")}


class Search:
    def __init__(self, mutants: list[Mutant], build: Build) -> None:
        self.source = build.source
        # The mutants that no test has found yet, by the number of their switch.
        self.left = {build.switches[mutant]: mutant for mutant in mutants}
        self.found: dict[Mutant, str] = {}

    def survey(self, program: Path, name: str) -> Test | None:
        with tempfile.NamedTemporaryFile("r") as record:
            # One test runs its server as another user.
            os.chmod(record.name, 0o666)
            began = time.monotonic()
            if not self.passes(program, name, {"STELE_MUTANTS_REACHED": record.name}, LIMIT_SECONDS):
                print(f"NOT USED, because it fails without mutants: {name}", flush=True)
                return None

            reached = frozenset(int(line) for line in record)
            return Test(program, name, time.monotonic() - began, reached)

    def try_test(self, test: Test) -> None:
        self.try_group(test, sorted(test.reached))

    def try_group(self, test: Test, numbers: list[int]) -> None:
        numbers = [number for number in numbers if number in self.left]
        if not numbers or self.passes_with(test, numbers):
            return

        if len(numbers) > 1:
            middle = len(numbers) // 2
            self.try_group(test, numbers[:middle])
            self.try_group(test, numbers[middle:])
        elif not self.passes_with(test, numbers):
            self.record(test, numbers[0])

    def record(self, test: Test, number: int) -> None:
        # Another thread may have found it meanwhile.
        mutant = self.left.pop(number, None)
        if mutant:
            self.found[mutant] = test.name
            print(f"found {mutant.name}\n    by {test.name}", flush=True)

    def passes_with(self, test: Test, numbers: list[int]) -> bool:
        variables = {"STELE_MUTANTS": ",".join(str(number) for number in numbers)}
        return self.passes(test.program, test.name, variables, HANG_FACTOR * test.seconds + HANG_MARGIN_SECONDS)

    def passes(self, program: Path, name: str, variables: dict[str, str], limit_seconds: float) -> bool:
        # A killed test leaves its files behind, so it gets a folder of its own.
        with tempfile.TemporaryDirectory(prefix="m", ignore_cleanup_errors=True) as scratch:
            os.chmod(scratch, 0o1777)
            environment = {"STELE_CASES_PERCENT": "10", **os.environ, **variables, "TMPDIR": scratch}
            # proptest would otherwise shrink each failure, and write its seed into the sources.
            environment |= {"PROPTEST_MAX_SHRINK_ITERS": "0", "PROPTEST_DISABLE_FAILURE_PERSISTENCE": "1"}
            command = ["prlimit", f"--data={DATA_LIMIT_BYTES}", "--core=0", str(program), "--exact", name]

            with subprocess.Popen(
                command,
                cwd=self.source,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            ) as process:
                try:
                    return process.wait(limit_seconds) == 0
                except subprocess.TimeoutExpired:
                    # The test's reaper then kills its servers.
                    process.send_signal(signal.SIGKILL)
                    return False
