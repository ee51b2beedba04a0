"""Tests the recipe of docs/use/three-members.md. Each case has a new cluster.

calls-*      Clients in Go, Python, Java and Node run while a member has a fault for 30 s. No call may
             fail that begins 3 s or more after the fault, or after the pings' timeout if the member is
             frozen. Node must meet the first bound only if it watches the health itself.
             Without any member, calls must wait for their deadline.
behind       A follower returns 60 MB behind, through a slow link. The first bound holds from its return,
             also for etcd's Go client, and the follower is sent at most 1.5 times what it lacks.
             With -new-route, the leader changes its connection meanwhile, which reorders entries.
             With -busy, other clients keep reading and writing.
default-*    With the health option alone, such a follower fails a gRPC probe, but keeps its clients.
examples-*   Three copies of each scheduler of examples/generated-client assign each job once, and no
             write of a former leader is accepted. scenarios.py has the faults.
planted-*    Those checks fail if one safeguard is removed from the scheduler.
elections    Twenty killed leaders never make both survivors NOT_SERVING.
etcd-*       The examples meet the same faults on etcd, except for injected ones. The probes' calls
             during its cuts are measured, and not judged.

The suite judges times, so it needs an idle machine. main.sh starts it in namespaces of its own.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import behind
import calls
import elections
import planted
import scenarios
from members import Members, cut, freeze, kill, set_up_network, stall, stop
from servers import Failure

CASES: dict[str, Callable[[Members], object]] = {
    "calls-follower-cut": partial(calls.survive, fault=cut, hits_leader=False),
    "calls-leader-cut": partial(calls.survive, fault=cut, hits_leader=True),
    "calls-leader-stalled": partial(calls.survive, fault=stall, hits_leader=True),
    "calls-leader-frozen": partial(calls.survive, fault=freeze, hits_leader=True),
    "calls-no-member": calls.wait_without_members,
    "behind": partial(behind.catch_up, changes_route=False, is_busy=False),
    "behind-new-route": partial(behind.catch_up, changes_route=True, is_busy=False),
    "behind-busy": partial(behind.catch_up, changes_route=False, is_busy=True),
    "default-behind": behind.keep_calls_by_default,
    "examples-calls": scenarios.failing_calls,
    "examples-copies": partial(scenarios.failing_copies, chaos_seconds=60),
    "examples-cut": partial(scenarios.failing_members, fault=cut, seconds=scenarios.BEYOND_TTL_SECONDS),
    "examples-frozen": partial(scenarios.failing_members, fault=freeze, seconds=scenarios.BEYOND_TTL_SECONDS),
    "examples-killed": partial(scenarios.failing_members, fault=kill, seconds=3),
    "examples-restarted": partial(scenarios.failing_members, fault=stop, seconds=0),
    **{f"planted-{name}": partial(planted.must_fail, plant=plant) for name, plant in planted.PLANTS.items()},
    "elections": elections.kill_leaders,
    "etcd-follower-cut": partial(calls.measure, fault=cut, hits_leader=False),
    "etcd-leader-cut": partial(calls.measure, fault=cut, hits_leader=True),
}
CASES |= {f"etcd-{name}": case for name, case in CASES.items() if name.startswith("examples-")}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for option in "--built", "--stele", "--reference":
        parser.add_argument(option, type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("prefixes", nargs="*", default=[""], help=f"select from: {', '.join(CASES)}")
    arguments = parser.parse_args()
    for prefix in arguments.prefixes:
        if not any(name.startswith(prefix) for name in CASES):
            parser.error(f"no case begins with {prefix}")
    if os.getpid() != 1:
        parser.error("this program changes the firewall, so start it with main.sh")

    set_up_network()
    selected = [name for name in CASES if name.startswith(tuple(arguments.prefixes))]
    if failed := [name for name in selected if not passes(name, arguments)]:
        sys.exit(f"FAILED: {' '.join(failed)}")
    print("all cases have passed")


def passes(name: str, arguments: argparse.Namespace) -> bool:
    print(f"-- {name}")
    is_etcd = name.startswith("etcd-")
    server = arguments.reference / "etcd" if is_etcd else arguments.stele
    with (
        tempfile.TemporaryDirectory() as work,
        Members(Path(work), arguments.built, server, arguments.reference / "etcdctl") as members,
    ):
        try:
            CASES[name](members)
        except Failure as failure:
            subprocess.run(["tail", *sorted(members.work.glob("*.log"))], check=False)
            print(f"FAILED: {failure}")
            return False
    return True


if __name__ == "__main__":
    main()
