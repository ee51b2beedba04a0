"""The faults. Each hits one member, and ends when the cluster has three voters again."""

import random
import shutil
import signal
import time
from collections.abc import Iterator
from dataclasses import dataclass

from servers import MEMBERS, Failure
from target import Target

ACTIONS = ("kill", "freeze", "wipe", "restart")
# This member is only ever frozen. A restart would hide a leak of memory, and a wipe one of files.
LONG_LIVED_MEMBER = 0
# On both sides of the ten seconds in which a component must renew its leadership.
DOWN_SECONDS = (2, 15)


@dataclass(frozen=True)
class Fault:
    action: str
    member: int
    is_leader: bool
    down_seconds: int

    def __str__(self) -> str:
        role = "leader" if self.is_leader else "follower"
        return f"{self.action} member-{self.member} ({role}) for {self.down_seconds} s"


def schedule(seed: int) -> Iterator[Fault]:
    """Yields faults without end. Each round of four has every action once."""
    generator = random.Random(seed)
    short_lived = [member for member in MEMBERS if member != LONG_LIVED_MEMBER]
    while True:
        for action in generator.sample(ACTIONS, len(ACTIONS)):
            member = generator.choice(MEMBERS if action == "freeze" else short_lived)
            is_leader = generator.random() < 0.5
            down_seconds = generator.randint(*DOWN_SECONDS)
            yield Fault(action, member, is_leader, down_seconds)


def inject(fault: Fault, target: Target) -> None:
    cluster = target.cluster
    name = f"member-{fault.member}"

    # The seed decides the member's role too, so that both targets get the same faults.
    if fault.is_leader:
        cluster.move_leader(fault.member)
    elif cluster.leader() == fault.member:
        cluster.move_leader((fault.member + 1) % len(MEMBERS))

    if fault.action == "freeze":
        target.processes.running[name].send_signal(signal.SIGSTOP)
    elif fault.action == "restart":
        status = target.processes.stop(name)
        if status not in (0, -signal.SIGTERM):
            raise Failure(f"{name} has stopped with status {status}")
    else:
        target.processes.kill(name)
    time.sleep(fault.down_seconds)

    if fault.action == "freeze":
        target.processes.running[name].send_signal(signal.SIGCONT)
    elif fault.action == "wipe":
        wipe(fault.member, target)
    else:
        cluster.start_member(fault.member, target.cluster_state)
    cluster.wait_for_voters()


def wipe(member: int, target: Target) -> None:
    """Deletes a dead member's data, and brings the member back as its server's manual says."""
    if target.kind == "etcd":
        target.cluster.replace(member, target.kind)
    else:
        shutil.rmtree(target.work / f"member-{member}")
        target.cluster.start_member(member, target.cluster_state)
