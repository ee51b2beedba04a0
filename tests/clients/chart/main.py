"""Runs the chart's scenarios, each in a namespace of its own, and prints their results."""

import argparse
import sys
import time
from functools import partial
from multiprocessing.pool import ThreadPool
from pathlib import Path

from controllers import ControlPlane
from kubelet import Kubelet
from node import Node
from release import Release
from scenarios import SCENARIOS
from servers import Failure, NotYet

DOCKER = Path(__file__).resolve().parents[3] / "docker"


def main() -> int:
    options = parse_options()
    scripts = scripts_beside(options.chart)
    print(f"chart: testing {options.chart}, with the image's scripts from {scripts}", flush=True)

    node = Node(options.work)
    etcdctl = options.reference / "etcdctl"
    node.add_image("stele:latest", scripts, options.stele, etcdctl)
    node.add_image("stele:old", options.old, options.stele, etcdctl)
    plane = ControlPlane(options.work, options.reference, options.apiserver)
    kubelet = Kubelet(plane, node)
    kubelet.start()

    names = options.scenarios or list(SCENARIOS)
    with ThreadPool(options.jobs) as pool:
        verdicts = pool.map(partial(run_scenario, options, kubelet), names, chunksize=1)

    print()
    for name, verdict in zip(names, verdicts, strict=True):
        print(f"{name:14} {verdict}")
    return 0 if all(verdict.startswith("passed") for verdict in verdicts) else 1


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make chart", description=__doc__)
    for name in ("--stele", "--reference", "--apiserver", "--work", "--old"):
        parser.add_argument(name, type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument(
        "--chart",
        type=Path,
        default=DOCKER / "helm/etcd",
        help="another chart; in a copy of the repository, that copy's scripts are used too",
    )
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


def scripts_beside(chart: Path) -> Path:
    """The probe and the job are scripts of the image, so they belong to the chart's version."""
    folder = chart.parent.parent
    return folder if (folder / "members").is_file() else DOCKER


def run_scenario(options: argparse.Namespace, kubelet: Kubelet, name: str) -> str:
    begun = time.monotonic()
    release = Release(name, kubelet, options.chart, options.old / "helm/etcd")
    try:
        release.create_namespace()
        SCENARIOS[name](release)
    except (Failure, NotYet) as failure:
        verdict = f"FAILED at '{release.current_step}': {failure}"
        release.say(verdict)
        return verdict
    finally:
        kubelet.abandon(name)
    return f"passed in {time.monotonic() - begun:.0f} s"


if __name__ == "__main__":
    sys.exit(main())
