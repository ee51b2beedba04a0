"""Takes a cluster of kubeadm through its life on stele. The first failure ends the run."""

import argparse
import sys
import time
from functools import partial
from pathlib import Path

import steps
from nodes import start_nodes
from servers import Failure, Processes

STEPS = ("new", "move", "rejoin", "upgrade", "restore", "back")


def main() -> None:
    options = parse_options()
    if options.check_options:
        return
    first_version, next_version = options.versions
    nodes = start_nodes(Processes(options.work), options.cgroup)

    if "new" in options.steps:
        say(f"new: Kubernetes {next_version} on stele")
        steps.new_cluster(nodes, next_version)

    if "move" in options.steps:
        say(f"creating a cluster of Kubernetes {first_version} on etcd")
        writers = steps.create(nodes, first_version)
        life = {
            "move": partial(steps.move, nodes, writers, not options.only_manifests),
            "rejoin": partial(steps.rejoin, nodes, writers),
            "upgrade": partial(steps.upgrade, nodes, writers, next_version),
            "restore": partial(steps.restore, nodes, writers),
            "back": partial(steps.go_back, nodes, writers),
        }
        for name, step in life.items():
            if name in options.steps:
                say(name)
                begun = time.monotonic()
                step()
                pause = writers.longest_pause_since(begun)
                say(f"{name}: {len(writers.acknowledged)} objects; no write for {pause:.1f} s")

    print(f"kubeadm: {len(options.steps)} passed, 0 failed")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make kubeadm", description=__doc__)
    for name in ("--work", "--cgroup"):
        parser.add_argument(name, type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--versions", nargs=2, help=argparse.SUPPRESS)
    parser.add_argument("--check-options", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument(
        "--only-manifests",
        action="store_true",
        help="a planted fault: move without setting etcd.local, so `rejoin` and `upgrade` must fail",
    )
    parser.add_argument("steps", nargs="*", help=f"default: {', '.join(STEPS)}")
    options = parser.parse_args()

    options.steps = set(options.steps or STEPS)
    for name in options.steps.difference(STEPS):
        parser.error(f"unknown step {name}: choose from {', '.join(STEPS)}")
    # The later steps need a cluster that has moved.
    if options.steps != {"new"}:
        options.steps.add("move")
    return options


def say(text: str) -> None:
    print(time.strftime("%T"), text, flush=True)


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
