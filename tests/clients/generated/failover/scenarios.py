"""What happens to the schedulers. The ledger judges their writes after each scenario."""

import subprocess
import time
from contextlib import ExitStack
from functools import partial

from members import Fault, Members, freeze, kill
from schedulers import TOKEN_SECONDS, Commands, Scenario, Schedulers, commands_in, has_faults, run, secured
from servers import MEMBERS, PATIENCE_SECONDS, Cluster, Failure, NotYet

# No renewal is due during the scenarios, so a renewal cannot meet a fault that is meant for another call.
LONG_TTL_SECONDS = 900
SHORT_TTL_SECONDS = 4
# The manual's TTL. A fault that lasts longer ends each lease whose renewals do not move.
TTL_SECONDS = 30
BEYOND_TTL_SECONDS = 33
BEYOND_ONE_PAGE = 110


def failing_calls(members: Members) -> None:
    with secured(members):
        run_calls(members, commands_in(members.built))


def failing_copies(members: Members, chaos_seconds: int) -> None:
    with secured(members):
        run(members, commands_in(members.built), SHORT_TTL_SECONDS, copy_scenarios(members, chaos_seconds))


def failing_members(members: Members, fault: Fault, seconds: float) -> None:
    """Hits each member in turn, and so the leader and every stream at least once."""

    def outlast(member: int, schedulers: Schedulers) -> None:
        leaders = schedulers.leaders()
        with schedulers.load(), fault(members, member):
            time.sleep(seconds)
            schedulers.work()
            if schedulers.leaders() != leaders:
                raise Failure("a leader has lost its lease, although two members were serving")
            hand_over(schedulers)
        members.wait_for_voters()

    with secured(members):
        scenarios: dict[str, Scenario] = {f"member-{member} fails": partial(outlast, member) for member in MEMBERS}
        run(members, commands_in(members.built), TTL_SECONDS, scenarios)


def run_calls(members: Cluster, commands: Commands) -> None:
    scenarios: dict[str, Scenario] = {
        "refusals": refusals,
        "an expired token": expired_token,
        "a compaction during an outage": outage,
        "a deposed leader": deposed_leader,
        "a job that is edited in the queue": edited_job,
    }
    injected: dict[str, Scenario] = {"lost replies": lost_replies, "errors with the code Unknown": unknown_errors}
    run(members, commands, LONG_TTL_SECONDS, scenarios | if_possible(members, injected))


def copy_scenarios(members: Cluster, chaos_seconds: int) -> dict[str, Scenario]:
    scenarios: dict[str, Scenario] = {
        "a killed leader": killed_leader,
        "a leader that freezes beyond its lease": frozen_leader,
        "no answer to any renewal": silence,
    }
    return scenarios | if_possible(members, {"chaos": partial(chaos, seconds=chaos_seconds)})


def if_possible(members: Cluster, injected: dict[str, Scenario]) -> dict[str, Scenario]:
    if has_faults(members):
        return injected
    print(f"NOT RUN on etcd: {', '.join(injected)}")
    return {}


def refusals(schedulers: Schedulers) -> None:
    """No retry can cure these errors, so the program must report them and exit."""
    for changes, complaint in (
        ({"PASSWORD": "wrong"}, "authentication failed"),
        ({"USER": ""}, "user name is empty"),
        ({"SCHEDULER": "forbidden"}, "permission denied"),
    ):
        for language in schedulers.commands:
            command = schedulers.command(language, **changes)
            result = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
            if result.returncode != 1 or complaint not in result.stderr:
                raise Failure(f"with {changes}, {language} has exited with {result.returncode}: {result.stderr}")


def expired_token(schedulers: Schedulers) -> None:
    with schedulers.must_log("invalid auth token"):
        # etcd looks for expired tokens once a second.
        time.sleep(TOKEN_SECONDS + 2)
        schedulers.work()


def outage(schedulers: Schedulers) -> None:
    """The watch breaks, the members forget its token, and the jobs that it has missed are compacted."""
    members = schedulers.members
    schedulers.work()
    with schedulers.must_log("retrying Watch: .*invalid auth token", "listing again"):
        schedulers.freeze(schedulers.copies)
        with kill(members, 0), kill(members, 1), kill(members, 2):
            pass
        # The second batch lets the compaction pass the first.
        schedulers.submit(BEYOND_ONE_PAGE)
        schedulers.submit()
        members.wait_for_voters()
        members.ask([0], "compact", str(schedulers.store.read("none").header.revision))
        members.wait_for_voters()
        schedulers.thaw(schedulers.copies)
        schedulers.audit()


def deposed_leader(schedulers: Schedulers) -> None:
    """The leader's key is deleted while its lease lives on, so only the fence can stop it."""
    leaders = schedulers.leaders()
    standbys = [copy for copy in schedulers.copies if copy not in leaders]
    schedulers.freeze(standbys)
    for ledger in schedulers.ledgers.values():
        schedulers.store.delete(ledger.candidates()[0].key)
        ledger.candidates()
    schedulers.submit()

    def have_stepped_down() -> None:
        for ledger in schedulers.ledgers.values():
            ledger.audit([])
        if late := [copy.name for copy, token in leaders.items() if schedulers.token(copy) == token]:
            raise NotYet(f"{late} still lead")

    schedulers.wait(have_stepped_down)
    schedulers.thaw(standbys)


def edited_job(schedulers: Schedulers) -> None:
    """The leader gets the first version only after the edit. The demo chooses the worker by a job's revision."""
    store = schedulers.store
    workers = {}
    schedulers.freeze(schedulers.copies)
    for ledger in schedulers.ledgers.values():
        ledger.submit(1)
        job = ledger.submitted[-1]
        store.create([f"{ledger.name}/queue/{job}"], unless_exists=f"receipts/edit-{job}")
        (edited,) = store.read(f"{ledger.name}/queue").kvs
        workers[ledger.name, job] = f"worker-{edited.mod_revision % 3}"
    schedulers.thaw(schedulers.copies)
    schedulers.audit()

    for (name, job), worker in workers.items():
        (assigned,) = [kv for kv in store.read(f"{name}/assigned").kvs if kv.key.decode().endswith(job)]
        if not assigned.value.decode().startswith(worker):
            raise Failure(f"{name} has lost the edit of a job")


def lost_replies(schedulers: Schedulers) -> None:
    for action in "lose-reply", "late-write":
        with schedulers.must_log("retrying .*Txn.*request timed out"):
            for ledger in schedulers.ledgers.values():
                schedulers.fault("add", action, "--method=Txn", f"--prefix={ledger.name}/assigned/", "--count=1")
            schedulers.work()
        schedulers.fault("clear")


def unknown_errors(schedulers: Schedulers) -> None:
    with schedulers.must_log("retrying .*Txn.*too many requests", "retrying .*Campaign.*request timed out"):
        for ledger in schedulers.ledgers.values():
            selection = ["--method=Txn", f"--prefix={ledger.name}/assigned/", "--count=1"]
            schedulers.fault("add", "error", "--error=too-many-requests", *selection)
            schedulers.fault("add", "error", "--method=Campaign", f"--prefix={ledger.name}/leader", "--count=1")
        hand_over(schedulers)
        schedulers.leaders()
    schedulers.fault("clear")


def hand_over(schedulers: Schedulers) -> None:
    """The leaders resign. A candidate that waits on a failed member must not block the election."""
    leaders = schedulers.leaders()
    for copy in leaders:
        schedulers.stop(copy)
    schedulers.work()
    for copy in leaders:
        schedulers.start(copy)


def killed_leader(schedulers: Schedulers) -> None:
    with schedulers.load():
        leaders = schedulers.leaders()
        for copy in leaders:
            schedulers.processes.kill(copy.name)
        schedulers.work()
    for copy in leaders:
        schedulers.start(copy)


def frozen_leader(schedulers: Schedulers) -> None:
    """The former leader wakes up with jobs on its watch that no other copy can take first."""
    leaders = list(schedulers.leaders())
    others = [copy for copy in schedulers.copies if copy not in leaders]
    schedulers.work()
    schedulers.freeze(leaders)
    schedulers.work()

    schedulers.freeze(others)
    schedulers.submit()
    with schedulers.must_log("not leading"):
        schedulers.thaw(leaders)
    schedulers.thaw(others)


def silence(schedulers: Schedulers) -> None:
    """All members freeze, so only its own clock can tell a leader that its lease may have ended."""
    leaders = schedulers.leaders()

    def have_stopped() -> None:
        if late := [copy.name for copy in leaders if schedulers.token(copy)]:
            raise NotYet(f"{late} still lead")

    with ExitStack() as stack:
        for member in MEMBERS:
            stack.enter_context(freeze(schedulers.members, member))
        schedulers.wait(have_stopped)


def chaos(schedulers: Schedulers, seconds: int) -> None:
    """The demo runs too, as a fourth copy that submits its own jobs."""
    schedulers.fault("add", "chaos")
    with schedulers.load(), schedulers.must_log("retrying"):
        for language in schedulers.commands:
            demo = schedulers.command(language, SECONDS=str(seconds))
            schedulers.processes.start(f"{language}-demo", demo)
        for language in schedulers.commands:
            process = schedulers.processes.running[f"{language}-demo"]
            if process.wait(seconds + PATIENCE_SECONDS) != 0:
                raise Failure(f"the demo in {language} has exited with status {process.returncode}")
        for language in schedulers.commands:
            del schedulers.processes.running[f"{language}-demo"]
    schedulers.fault("clear")
