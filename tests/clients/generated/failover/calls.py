"""Which calls fail in each language while a member has a fault.

A probe is a generated client with the service config and all three addresses. Every 100 ms it starts
a get and a put, with a deadline of 3 s and no retries of its own. When a call ends, the probe prints
"call", the Unix time of the call's start in milliseconds, and its gRPC code.
"""

import math
import re
import sys
import time
from dataclasses import dataclass

from members import ADDRESSES, HOSTS, Fault, Members, cut, freeze, kill, stall
from servers import Failure, NotYet

FAULT_SECONDS = 30
DEADLINE_SECONDS = 3
HEALTH_BOUND_SECONDS = 3
# The interval of the pings, their timeout, and half a second for late timers.
PING_BOUND_SECONDS = 10 + 2 + 0.5
OK, DEADLINE_EXCEEDED = 0, 4
# The probe that watches the health itself prefers this member.
VICTIM = 0


@dataclass
class Call:
    # Counted from the start of the fault.
    began_seconds: float
    code: int


def survive(members: Members, fault: Fault, hits_leader: bool) -> None:
    last_failures = measure(members, fault, hits_leader)
    bound_seconds = PING_BOUND_SECONDS
    if fault is not freeze:
        bound_seconds = HEALTH_BOUND_SECONDS
        # grpc-js has no health check. If it gets one, the manual must change.
        if last_failures.pop("node") < FAULT_SECONDS - 2 and fault is cut:
            raise Failure("grpc-js has left the member, but docs/use/three-members.md says that it cannot")
    if late := [name for name, seconds in last_failures.items() if seconds >= bound_seconds]:
        raise Failure(f"calls of {late} have failed that began {bound_seconds} s or more after the fault")


def measure(members: Members, fault: Fault, hits_leader: bool) -> dict[str, float]:
    """Prints a line for each probe, and returns when the last failed call of each began."""
    if fault is stall:
        members.mount_disk(VICTIM)
    members.start()
    names = start_probes(members)
    members.move_leader(VICTIM if hits_leader else VICTIM + 1)
    time.sleep(2)

    with fault(members, VICTIM):
        began = time.time()
        # The end of the fault must not rescue the last calls.
        time.sleep(FAULT_SECONDS + DEADLINE_SECONDS + 0.5)

    last_failures = {}
    for name in names:
        calls = calls_of(members, name, began, FAULT_SECONDS)
        if len({int(call.began_seconds) for call in calls}) < FAULT_SECONDS:
            raise Failure(f"{name} has not made calls in every second")
        failed = [call.began_seconds for call in calls if call.code != OK]
        last_failures[name] = max(failed, default=0)
        last = f", the last began at {max(failed):.1f} s" if failed else ""
        print(f"{name:14}{len(failed):4} of {len(calls)} calls failed{last}")
    return last_failures


def wait_without_members(members: Members) -> None:
    members.start()
    names = start_probes(members)
    with kill(members, 0), kill(members, 1), kill(members, 2):
        time.sleep(1)
        began = time.time()
        time.sleep(2 * DEADLINE_SECONDS)
        for name in names:
            codes = {call.code for call in calls_of(members, name, began)}
            if codes != {DEADLINE_EXCEEDED}:
                raise Failure(f"the calls of {name} have ended with the codes {codes}")


def start_probes(members: Members) -> list[str]:
    """Returns their names, once each has warmed up."""
    built = members.built
    addresses = ",".join(ADDRESSES)
    hosts = members.work / "hosts"
    hosts.write_text("".join(f"{host} members.test\n" for host in HOSTS))
    java = ["java", "-XX:TieredStopAtLevel=1", f"-Djdk.net.hosts.file={hosts}", "-cp", f"{built}:{built}/lib/*"]
    commands = {
        "go": [f"{built}/bin/probe", addresses],
        "python": [sys.executable, f"{built}/probe.py", addresses],
        "java": [*java, "Probe", "dns:///members.test:2379"],
        "node": ["node", f"{built}/probe.js", addresses],
        "node-watching": ["node", f"{built}/probe.js", addresses, "--watch-health"],
    }
    for name, command in commands.items():
        members.processes.start(name, command)

    def are_warm() -> None:
        for name in commands:
            if sum(call.code == OK for call in calls_of(members, name)) < 40:
                raise NotYet(f"{name} has too few successful calls")

    members.processes.retry(are_warm)
    return list(commands)


def calls_of(members: Members, name: str, since: float = 0, seconds: float = math.inf) -> list[Call]:
    lines = re.findall(r"^call (\d+) (\d+)\n", members.log(name), re.MULTILINE)
    calls = [Call(int(began_ms) / 1000 - since, int(code)) for began_ms, code in lines]
    return [call for call in calls if 0 <= call.began_seconds < seconds]
