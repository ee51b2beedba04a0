"""Checks that an old member works like a new one. run.sh starts this program.

year-*    Three members with an archive go through 370 days of a workload, with ten restarts and ten
          replaced members. A day has one burst of writes and one flush. No figure of figures.py may
          grow faster than the live data. The hashes must be equal, and the archive must be sound.
rounds    10,000 rounds of one kept value, a compaction and its flush leave few files. Merges move
          a value only a few times, and a new member joins.
heal-*    A directory with 5,000 small files comes down to few files, and keeps its hash and values.
          After a defragmentation, the files must be few as soon as the rewrite has ended.

"Few" is at most 144 tables and blob files, plus one for every 2 MiB. No case judges wall time.

STELE_BINARY               the server
STELE_AGE_FORMER_BINARY    a build of d878bd73, which writes the small files (default: built from git's history)
STELE_AGE_DIRECTORY        keeps those files for later runs (default: age/small-files in the target directory)
"""

import argparse
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import small_files
import workloads
import year
from clock import ClockedProcesses
from members import Members
from servers import Failure, NotYet

Case = Callable[[Members], None]

# A year mostly waits. Three of them take about 2 GB of the tmpfs.
PARALLEL_CASES = 3


def all_cases(aged: Path) -> dict[str, Case]:
    return {
        "rounds": small_files.rounds,
        "year-growing": partial(year.run, workload=workloads.growing),
        "year-kubernetes": partial(year.run, workload=workloads.kubernetes),
        "year-queue": partial(year.run, workload=workloads.queue),
        "year-idle": partial(year.run, workload=workloads.idle),
        "heal-by-itself": partial(small_files.heal_by_itself, aged=aged),
        "heal-kills": partial(small_files.heal_through_kills, aged=aged),
        "heal-full-disk": partial(small_files.heal_on_nearly_full_disk, aged=aged),
        "heal-defragment": partial(small_files.heal_by_defragmentation, aged=aged),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("stele", "former", "etcdctl", "library", "aged", "logs"):
        parser.add_argument(f"--{name}", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("cases", nargs="*", default=[""], help=f"beginnings of: {', '.join(all_cases(Path()))}")
    options = parser.parse_args()

    cases = all_cases(options.aged)
    for word in options.cases:
        if not any(name.startswith(word) for name in cases):
            parser.error(f"unknown case {word}: choose from {', '.join(cases)}")
    chosen = [name for name in cases if name.startswith(tuple(options.cases))]

    if any(name.startswith("heal") for name in chosen) and not (options.aged / "hash").exists():
        if not run(options, "small-files", partial(small_files.make_aged, aged=options.aged), 0):
            return 1
    with ProcessPoolExecutor(PARALLEL_CASES) as pool:
        runs = {name: pool.submit(run, options, name, cases[name], number) for number, name in enumerate(chosen)}
    failed = [name for name in chosen if not runs[name].result()]
    print(f"age: FAILED: {', '.join(failed)}; the logs are in {options.logs}" if failed else "age: passed")
    return 1 if failed else 0


def run(options: argparse.Namespace, name: str, case: Case, number: int) -> bool:
    """Prints the case's report, and returns true if it has passed."""
    begun = time.monotonic()
    work = Path(tempfile.mkdtemp())
    binaries = {"stele": str(options.stele), "aged": str(options.former)}
    members = Members(ClockedProcesses(work, options.library), binaries, str(options.etcdctl), 20000 + 10 * number)
    has_passed = False
    try:
        case(members)
        has_passed = True
    except (Failure, NotYet) as failure:
        members.report.append(str(failure))
    except Exception:
        members.report.append(traceback.format_exc())
    finally:
        members.processes.kill_all()

    for log in work.glob("*.log"):
        shutil.copy(log, options.logs / f"{name}-{log.name}")
    shutil.rmtree(work)
    heading = f"== {name}: {'passed' if has_passed else 'FAILED'} after {time.monotonic() - begun:.0f} s"
    print("\n".join([heading, *members.report, ""]), flush=True)
    return has_passed


if __name__ == "__main__":
    sys.exit(main())
