"""Runs each scenario of the schedulers once, on one cluster. Unlike main.py, it needs no root and judges no times.

A real cut needs the firewall, so the fault `no-leader` stands in for it.
"""

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path

from members import freeze, kill
from scenarios import SHORT_TTL_SECONDS, copy_scenarios, hand_over, if_possible, run_calls
from schedulers import Scenario, Schedulers, commands_in, run, secured
from servers import MEMBERS, Cluster, Failure, Processes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--built", type=Path, required=True)
    parser.add_argument("--server", required=True)
    parser.add_argument("--first-port", type=int, required=True)
    arguments = parser.parse_args()

    with tempfile.TemporaryDirectory() as work:
        members = Cluster(Processes(Path(work)), {"server": arguments.server}, "etcdctl", arguments.first_port)
        members.kinds = ["server" for _ in MEMBERS]
        try:
            run_all(members, arguments.built)
        except Failure as failure:
            subprocess.run(["tail", *sorted(Path(work).glob("*.log"))], check=False)
            sys.exit(f"FAILED: {failure}")
        finally:
            members.processes.kill_all()


def run_all(members: Cluster, built: Path) -> None:
    commands = commands_in(built)
    with secured(members):
        run_calls(members, commands)
        scenarios: dict[str, Scenario] = {
            "a killed member": partial(failed_member, fault=kill),
            "a frozen member": partial(failed_member, fault=freeze),
            **if_possible(members, {"a member without a leader": no_leader}),
            **copy_scenarios(members, chaos_seconds=8),
        }
        run(members, commands, SHORT_TTL_SECONDS, scenarios)


def failed_member(schedulers: Schedulers, fault: Callable[[Cluster, int], AbstractContextManager[None]]) -> None:
    members = schedulers.members
    with schedulers.load(), fault(members, members.leader()):
        schedulers.work()
    members.wait_for_voters()


def no_leader(schedulers: Schedulers) -> None:
    with schedulers.load():
        schedulers.fault("add", "no-leader", "--duration=5s", member=schedulers.members.leader())
        hand_over(schedulers)
    schedulers.members.wait_for_voters()


if __name__ == "__main__":
    main()
