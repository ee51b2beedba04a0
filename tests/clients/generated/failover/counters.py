"""Runs both programs of examples/generated-client under faults. They check their own results."""

import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

from members import ADDRESSES, Fault, Members
from servers import MEMBERS, PATIENCE_SECONDS, Failure, NotYet

# Longer than the examples' TTL, so that a lease ends if its stream does not move.
BEYOND_TTL_SECONDS = 33
# The examples notice a broken keep-alive at their next renewal, if not sooner.
RENEWAL_SECONDS = 10


def survive(members: Members, fault: Fault, seconds: float) -> None:
    """Hits each member in turn, and so the leader and every stream at least once."""
    members.start()
    with examples(members, must_retry=["Watch", "LeaseKeepAlive"]):
        for member in MEMBERS:
            with fault(members, member):
                time.sleep(seconds)
                wait_for_increments(members, asked=(member + 1) % len(MEMBERS))
            members.wait_for_voters()
        time.sleep(max(RENEWAL_SECONDS, BEYOND_TTL_SECONDS - seconds))


def survive_unknown_outcomes(members: Members) -> None:
    """A real fault seldom loses the reply to a write that was applied, so this case injects that."""
    members.options.append("--stele-faults")
    members.start()
    with examples(members, must_retry=["TxnRequest"]):
        for action in "lose-reply", "late-write":
            rule = [action, "--method=Txn", "--probability=0.3", f"--endpoints={','.join(ADDRESSES)}"]
            subprocess.run([members.binaries["server"], "fault", "add", *rule], check=True, stdout=subprocess.DEVNULL)
        time.sleep(10)


def run_without_faults(members: Members) -> None:
    members.start()
    with examples(members, must_retry=[]):
        time.sleep(BEYOND_TTL_SECONDS)


@contextmanager
def examples(members: Members, must_retry: list[str]) -> Iterator[None]:
    commands = {"go": [f"{members.built}/bin/app"], "python": [sys.executable, f"{members.built}/main.py"]}
    for name, command in commands.items():
        members.processes.start(name, ["env", f"STELE_ENDPOINT={','.join(ADDRESSES)}", "STELE_SECONDS=3600", *command])
    wait_for_increments(members, asked=0)
    yield
    wait_for_increments(members, asked=0)

    for name in commands:
        process = members.processes.running[name]
        process.send_signal(signal.SIGINT)
        if process.wait(PATIENCE_SECONDS) != 0:
            raise Failure(f"{name} has exited with status {process.returncode}")
        retries = [line for line in members.log(name).splitlines() if "retrying" in line]
        for method in must_retry:
            if not any(f"{method}:" in line for line in retries):
                raise Failure(f"no fault has hit {method} in {name}")
        print(f"{name:14}{len(retries):4} retries")


def wait_for_increments(members: Members, asked: int) -> None:
    """An example waits for the event of each increment, so a rising counter proves that its watch works."""

    def versions() -> list[int]:
        counters = json.loads(members.ask([asked], "get", "--prefix", "generated/")).get("kvs", [])
        if len(counters) != 2:
            raise NotYet(f"there are {len(counters)} counters")
        return [counter["version"] for counter in counters]

    before = members.processes.retry(versions)

    def have_risen() -> None:
        if any(new < old + 3 for old, new in zip(before, versions())):
            raise NotYet("a counter does not rise")

    members.processes.retry(have_risen, seconds=15)
