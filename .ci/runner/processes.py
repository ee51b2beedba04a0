"""Starts the command of a step with a time limit, and ends its process group."""

import os
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from steps import Step

# The time that a stopped step has to remove its mounts, containers and servers.
CLEANUP_SECONDS = 60
# The statuses of timeout(1), after SIGTERM and after SIGKILL.
TIMEOUT_STATUSES = (124, -9)
# Its statuses after it has passed on a SIGTERM.
TERMINATED_STATUSES = (-signal.SIGTERM, 128 + signal.SIGTERM)

Process = subprocess.Popen[bytes]


def start(step: Step, environment: dict[str, str], log: Path) -> Process:
    """The process is timeout(1), which leads a new process group. It also stops if the runner is killed."""
    limit = ["setpriv", "--pdeathsig", "TERM", "timeout", f"--kill-after={CLEANUP_SECONDS}", f"{step.limit_minutes}m"]
    with log.open("wb") as file:
        return subprocess.Popen(
            [*limit, "bash", "-c", step.command],
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=subprocess.STDOUT,
        )


def stop(process: Process) -> None:
    """Returns when the step's group has ended. A step that still runs gets SIGTERM through timeout(1)."""
    process.terminate()
    process.wait()
    wait_for_group(process.pid)


def wait(process: Process) -> int:
    """Returns the step's status, and tells the processes that it has left behind to end."""
    status = process.wait()

    # A stopped step has had its SIGTERM, and a second one would abort the cleanup of a script.
    was_stopped = status in TIMEOUT_STATUSES or status in TERMINATED_STATUSES
    if not was_stopped:
        for member in living_members(process.pid):
            send(member, signal.SIGTERM)

    return status


def wait_for_group(group: int) -> None:
    deadline = time.monotonic() + CLEANUP_SECONDS
    while living_members(group) and time.monotonic() < deadline:
        time.sleep(0.1)

    for member in living_members(group):
        send(member, signal.SIGKILL)


def living_members(group: int) -> list[int]:
    """Leaves out zombies, which stay forever in a container without an init process."""
    members = []
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(FileNotFoundError, ProcessLookupError):
            state, _, its_group, *_ = path.read_bytes().rpartition(b")")[2].split()
            if int(its_group) == group and state != b"Z":
                members.append(int(path.parent.name))
    return members


def send(process_id: int, number: signal.Signals) -> None:
    try:
        os.kill(process_id, number)
    except ProcessLookupError:
        pass
    except PermissionError:
        print(f"process {process_id} is left from a step, and belongs to another user", flush=True)
