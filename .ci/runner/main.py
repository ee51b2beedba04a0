"""Runs steps of .ci/steps.md, and prints one report. .ci/run and scripts/release-check.sh call it.

The exit status is 0 if all chosen steps have passed on today's sources.
"""

import argparse
import json
import os
import signal
import sys
from pathlib import Path

from execution import Runner, Server
from history import History
from report import print_all_failures, print_report
from steps import TIERS, Step, read_steps


def main() -> int:
    options = parse_options()
    os.chdir(Path(__file__).resolve().parents[2])
    table = read_steps()
    chosen = choose(table, options.steps, options.tiers.split(","))

    if options.list:
        print(json.dumps([step.name for step in chosen]))
        return 0

    if options.resume:
        print_all_failures(options.results, chosen)

    if options.status:
        print_report(options.results, chosen)
        return 0

    due = chosen
    if options.resume and not options.steps:
        due = [step for step in chosen if not History(options.results, step).has_passed()]

    # make rebuilds the server only if its sources have changed.
    by_name = {step.name: step for step in table}
    build = by_name[options.server_step] if options.server_step else None
    needs_server = any(step.needs_server for step in due)
    due = [step for step in table if step in due or (needs_server and step == build)]

    options.results.mkdir(parents=True, exist_ok=True)
    runner = Runner(options.results, Server(options.binary, build), prints_logs=not options.resume)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        # nohup ignores SIGHUP.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda received, _: sys.exit(128 + received))
    runner.run_all(due)

    reported = [step for step in table if step in chosen or step in due]
    print_report(options.results, reported)

    # An earlier pass does not excuse a step that could not run now.
    failed = [step for step in due if not runner.has_passed(step)]
    failed += [step for step in chosen if step not in due and not History(options.results, step).has_passed()]
    print(f"steps: {len(reported) - len(failed)} passed, {len(failed)} failed")
    return 1 if failed else 0


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("steps", nargs="*", help="run these steps instead of the tiers")
    parser.add_argument("--tiers", default="change", help=f"some of {','.join(TIERS)}")
    parser.add_argument("--list", action="store_true", help="only print the steps' names, as JSON")
    parser.add_argument("--status", action="store_true", help="only print the report")
    parser.add_argument("--resume", action="store_true", help="leave out steps whose pass still holds, and print no logs")
    parser.add_argument("--results", type=absolute, help="the folder for logs and results")
    parser.add_argument("--binary", type=absolute, help="the server under test")
    parser.add_argument("--server-step", help="the step that builds that server")

    options = parser.parse_intermixed_args()
    if not options.list and not (options.results and options.binary):
        parser.error("--results and --binary are required")
    return options


def absolute(path: str) -> Path:
    return Path(path).absolute()


def choose(table: list[Step], names: list[str], tiers: list[str]) -> list[Step]:
    known = [step.name for step in table]
    for name in names:
        if name not in known:
            raise SystemExit(f"unknown step {name}: choose from {' '.join(known)}")

    for tier in tiers:
        if tier not in TIERS:
            raise SystemExit(f"unknown tier {tier}: choose from {' '.join(TIERS)}")

    if names:
        return [step for step in table if step.name in names]
    return [step for step in table if step.tier in tiers]


if __name__ == "__main__":
    sys.exit(main())
