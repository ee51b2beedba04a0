"""Removes one safeguard from the scheduler in Python, and requires that a scenario notices."""

import shutil
import sys
from dataclasses import dataclass

import scenarios
from members import Members
from schedulers import Scenario, Schedulers, run, secured
from servers import Failure

# Some plants show only in that nothing happens.
PATIENCE_SECONDS = 15


@dataclass
class Plant:
    old: str
    new: str
    scenario: Scenario
    complaint: str
    ttl_seconds: int = scenarios.LONG_TTL_SECONDS


PLANTS = {
    "no-fence": Plant("created_at(leader.key, leader.rev)", "", scenarios.deposed_leader, "a former leader"),
    "no-compare": Plant("compare=[unchanged]", "compare=[]", scenarios.lost_replies, "assigned twice"),
    "old-version": Plant(
        "MOD, mod_revision=job.mod_revision",
        "CREATE, create_revision=job.create_revision",
        scenarios.edited_job,
        "lost the edit",
    ),
    "first-page": Plant("if not page.more:", "if True:", scenarios.outage, "not assigned"),
    "first-event": Plant("in response.events:", "in response.events[:1]:", scenarios.expired_token, "not assigned"),
    "no-new-list": Plant(
        "compact_revision:\n",
        "compact_revision:\n                    create.start_revision = 0\n"
        "                    raise failure(Code.UNAVAILABLE, 'compacted')\n",
        scenarios.outage,
        "not assigned",
    ),
    "no-new-login": Plant("invalid auth token|", "", scenarios.expired_token, "has exited"),
    "no-unknown": Plant(", Code.UNKNOWN)", ")", scenarios.unknown_errors, "has exited"),
    "no-clock": Plant(
        "timeout(expiry - asked)", "timeout(None)", scenarios.silence, "still lead", scenarios.SHORT_TTL_SECONDS
    ),
}


def must_fail(members: Members, plant: Plant) -> None:
    source = (members.built / "scheduler.py").read_text()
    if source.count(plant.old) != 1:
        raise Failure(f"scheduler.py must contain {plant.old!r} once")
    (members.work / "scheduler.py").write_text(source.replace(plant.old, plant.new))
    commands = {"python": [sys.executable, str(shutil.copy(members.built / "main.py", members.work))]}

    def impatiently(schedulers: Schedulers) -> None:
        schedulers.patience_seconds = PATIENCE_SECONDS
        plant.scenario(schedulers)

    with secured(members):
        try:
            run(members, commands, plant.ttl_seconds, {"the planted scheduler": impatiently})
        except Failure as failure:
            if plant.complaint not in str(failure):
                raise
            print(f"noticed: {failure}")
            return
    raise Failure("no check has noticed the plant")
