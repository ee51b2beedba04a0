"""Three members with an archive go through a year, in steps of a day.

Member 0 leads and never restarts, so that leaks add up in it. After each tenth of the year, member 1
restarts on its old directory, and member 2 is replaced.
"""

import time

import figures
from members import Members
from servers import MEMBERS, PATIENCE_SECONDS, Failure, NotYet
from workloads import Workload

DAYS_PER_TENTH = 37
DAY_SECONDS = 24 * 3600
# A sleeping task notices a step of the clock only when it wakes, and its work takes real time.
REAL_SECONDS_PER_DAY = 0.1


def run(members: Members, workload: Workload) -> None:
    members.options = [
        f"--stele-archive={members.processes.work}/archive",
        # A cache that is still filling would look like a leak.
        "--stele-cache-bytes=1000000",
        # The check would delay each replacement by five real seconds.
        "--strict-reconfig-check=false",
    ]
    members.start()

    play_tenth(members, workload, 0)
    early = figures.measure(members)
    for tenth in range(1, 10):
        play_tenth(members, workload, tenth)
    late = figures.measure(members)

    table, faults = figures.compare(early, late)
    members.report += table
    for member in MEMBERS:
        try:
            members.require_few_files(member)
        except NotYet as fault:
            faults.append(str(fault))
    if faults:
        raise Failure("\n".join(faults))

    members.compare_hashes()
    members.require_no_storage_error()
    if not members.metric("stele_scrub_passes_total"):
        raise Failure("no daily scrub has ended, so the member's time has not moved")
    verify_archive(members)


def play_tenth(members: Members, workload: Workload, tenth: int) -> None:
    members.move_leader(0)
    days = range(tenth * DAYS_PER_TENTH, (tenth + 1) * DAYS_PER_TENTH)
    for day in days:
        workload(members, day)
        members.processes.advance(DAY_SECONDS)
        time.sleep(REAL_SECONDS_PER_DAY)
        members.wait_until_serving(0)

    members.move_leader(0)
    if tenth % 2:
        members.processes.kill("member-1")
    else:
        members.stop(1)
    members.start_member(1, "existing")
    members.wait_until_serving(1)
    members.replace(2, "stele")
    members.report_store(f"day {days.stop}")


def verify_archive(members: Members) -> None:
    processes = members.processes
    arguments = ["archive", "verify", f"{processes.work}/archive", f"--endpoints={members.client_urls[0]}"]
    processes.start("verify", [members.binaries["stele"], *arguments])
    if processes.running["verify"].wait(PATIENCE_SECONDS):
        raise Failure(f"the archive is not sound: {members.log('verify')}")
