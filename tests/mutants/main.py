"""Plants small faults (mutants) in the code, and reports those that no test of `make test` finds.

    make mutants OPTIONS='src/state/lease/table.rs'             all mutants of a file or folder
    make mutants OPTIONS='--diff HEAD~3'                        those in lines that differ from a commit
    make mutants OPTIONS='--sample 30 src/state/{mvcc,watch}'   30 of each path, chosen by STELE_SEED
    make mutants OPTIONS='--again'                              the survivors of the last run

cargo-mutants chooses the faults. It would compile once for each, so all of them are instead planted in one
copy of the sources, each behind a switch (`planting.py`). `search.py` then finds the test that fails for each.
Mutants that do not compile are left out, and so are those outside functions.

The run fails if a mutant survives. Give a survivor a test, or delete its code, or convince yourself that it changes
nothing. Ignored tests do not run, and long tests run a tenth of their cases unless STELE_CASES_PERCENT is set.
Edit no source while it compiles, and build nothing else until it ends, because that would replace the server
under test. A mutant may do what the real code never would, such as delete the wrong file, so run this in a
container or as a user with nothing to lose.
"""

import argparse
import os
import sys
from pathlib import Path

from listing import Mutant, list_mutants, shuffled
from planting import build_with
from search import Test, find_failing_tests

# About a third of the mutants do not compile, so a sample needs spare ones.
PLANTED_PER_SAMPLED = 2


def main() -> int:
    options = parse_options()
    target = options.target.resolve()
    folder = target / "mutants"
    folder.mkdir(parents=True, exist_ok=True)
    survivors_file = folder / "survivors.txt"

    groups = choose_candidates(options, folder, survivors_file)
    candidates = [mutant for group in groups.values() for mutant in group]
    if options.again and not candidates:
        print("No survivor of the last run is left.")
        return 0
    if not candidates:
        raise SystemExit("there is no mutant in the chosen code")

    build = build_with(candidates, folder / "source", target)
    for name, group in groups.items():
        compiled = [mutant for mutant in group if mutant in build.switches]
        groups[name] = compiled[: options.sample]

    chosen = [mutant for group in groups.values() for mutant in group]
    if not chosen:
        raise SystemExit("none of the mutants compiles")
    found = find_failing_tests(chosen, build)

    survivors = [mutant for mutant in chosen if mutant not in found]
    survivors_file.write_text("".join(f"{mutant.key}\n" for mutant in survivors))
    print_report(groups, found)
    return 1 if survivors else 0


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--target", type=Path, required=True, help="Cargo's target directory")
    parser.add_argument("--sample", type=int, metavar="COUNT", help="try only this many mutants of each path")
    parser.add_argument("--diff", metavar="COMMIT", help="only lines that differ from this commit")
    parser.add_argument("--again", action="store_true", help="only the survivors of the last run")
    parser.add_argument("paths", nargs="*", type=Path, help="files or folders below src")
    options = parser.parse_args()

    if not (options.paths or options.diff or options.again):
        parser.error("name a file or a folder, or pass --diff or --again")
    if options.again and (options.paths or options.diff):
        parser.error("--again tries all survivors, so it takes neither paths nor --diff")
    if options.sample is not None and options.sample < 1:
        parser.error(f"--sample is {options.sample}, but must be at least 1")
    for path in options.paths:
        if path.parts[:1] != ("src",) or not path.exists():
            parser.error(f"{path} is no file or folder below src; write it like src/state/lease")
    return options


def choose_candidates(options: argparse.Namespace, folder: Path, survivors_file: Path) -> dict[Path, list[Mutant]]:
    """The mutants to plant for each path, in the order in which a sample takes them."""
    seed = os.environ.get("STELE_SEED", "0")
    paths = options.paths or [Path("src")]
    wanted_keys = None
    if options.again:
        if not survivors_file.exists():
            raise SystemExit(f"--again needs an earlier run, but {survivors_file} does not exist")
        wanted_keys = set(survivors_file.read_text().splitlines())
        files = {key.partition(":")[0] for key in wanted_keys}
        mutants = list_mutants([Path(file) for file in files], options.diff, folder)
    else:
        mutants = list_mutants(paths, options.diff, folder)

    if wanted_keys is not None:
        for key in sorted(wanted_keys - {mutant.key for mutant in mutants}):
            print(f"no longer exists: {key}")
        mutants = [mutant for mutant in mutants if mutant.key in wanted_keys]

    groups = {}
    remaining = shuffled(mutants, seed)
    for path in paths:
        group = [mutant for mutant in remaining if mutant.file.is_relative_to(path)]
        remaining = [mutant for mutant in remaining if not mutant.file.is_relative_to(path)]
        groups[path] = group[: options.sample * PLANTED_PER_SAMPLED] if options.sample else group
    return groups


def print_report(groups: dict[Path, list[Mutant]], found: dict[Mutant, Test]) -> None:
    print()
    for group in groups.values():
        for mutant in sorted(group, key=lambda mutant: mutant.name):
            if mutant not in found:
                print(f"SURVIVED {mutant.name}")

    for path, group in groups.items():
        count = sum(mutant in found for mutant in group)
        print(f"{path}: the tests found {count} of {len(group)} mutants")


if __name__ == "__main__":
    sys.exit(main())
