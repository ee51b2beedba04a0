"""Runs the chart's scenarios, each in a namespace of its own, and prints their results."""

import argparse
import sys
import time
from functools import partial
from multiprocessing.pool import ThreadPool
from pathlib import Path

from cluster import Cluster
from release import Release
from scenarios import SCENARIOS
from servers import Failure, NotYet

DOCKER = Path(__file__).resolve().parents[3] / "docker"


def main() -> int:
    options = parse_options()
    if options.check_options:
        return 0
    cluster = Cluster(options.work, options.cgroup, options.version)

    names = options.scenarios or list(SCENARIOS)
    with ThreadPool(options.jobs) as pool:
        verdicts = pool.map(partial(run_scenario, options, cluster), names, chunksize=1)

    print()
    for name, verdict in zip(names, verdicts, strict=True):
        print(f"{name:14} {verdict}")
    return 0 if all(verdict.startswith("passed") for verdict in verdicts) else 1


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make chart", description=__doc__)
    for name in ("--work", "--cgroup"):
        parser.add_argument(name, type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--version", help=argparse.SUPPRESS)
    parser.add_argument("--check-options", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--chart", type=Path, default=DOCKER / "helm/etcd", help="another chart")
    parser.add_argument("--jobs", type=int, default=4, help="scenarios at once (default: 4)")
    parser.add_argument("scenarios", nargs="*", help=f"default: {', '.join(SCENARIOS)}")
    options = parser.parse_args()

    options.chart = options.chart.resolve()
    if not (options.chart / "Chart.yaml").is_file():
        parser.error(f"--chart {options.chart} must be a folder with a Chart.yaml")
    if options.jobs < 1:
        parser.error(f"--jobs {options.jobs} must be at least 1")
    for name in options.scenarios:
        if name not in SCENARIOS:
            parser.error(f"unknown scenario {name}: choose from {', '.join(SCENARIOS)}")
    options.scenarios = list(dict.fromkeys(options.scenarios))
    return options


def run_scenario(options: argparse.Namespace, cluster: Cluster, name: str) -> str:
    begun = time.monotonic()
    release = Release(name, cluster, options.chart)
    try:
        release.create_namespace()
        SCENARIOS[name](release)
    except (Failure, NotYet) as failure:
        verdict = f"FAILED at '{release.current_step}': {failure}"
    else:
        verdict = f"passed in {time.monotonic() - begun:.0f} s"
    release.say(verdict)

    try:
        if verdict.startswith("FAILED"):
            release.save_logs()
        release.kubectl("delete", "namespace", name, "--wait=false")
    except (Failure, OSError) as error:
        return f"FAILED to clean up: {error}; before that: {verdict}"
    return verdict


if __name__ == "__main__":
    sys.exit(main())
