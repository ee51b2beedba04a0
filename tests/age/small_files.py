"""A sole member whose every flush leaves small files, and the healing of a directory that is full of them."""

import base64
import itertools
import os
import random
import shutil
import subprocess
import time
from pathlib import Path

from clock import CHECKS_AFTER_COMPACTION
from members import BYTES_PER_FURTHER_FILE, FIXED_FILES_PER_KIND, MIB, Members
from servers import Failure

ROUNDS = 10_000
ROUND_SECONDS = 300
VALUE_BYTES = 2048
# A file that doubles with each merge reaches 4 MiB after so many merges. Merging all small files
# into one, again and again, would move a value about 40 times.
MAX_MOVES_PER_VALUE = 11
AGED_FILES = 5000
KILLS = 10
# The member takes half of this as its smallest reserve. The rest is less than the small files occupy.
NEARLY_FULL_FREE_BYTES = 24 * MIB


def rounds(members: Members) -> None:
    members.start_alone()
    for number in range(1, ROUNDS + 1):
        play_round(members, number)
        members.processes.poll("the small blob files are merged", lambda: pass_time(members))
        if number % (ROUNDS // 10) == 0:
            members.report_store(f"round {number}")
            members.require_few_files()

    moves = members.moved_bytes() / (ROUNDS * VALUE_BYTES)
    members.report.append(f"a value was moved {moves:.1f} times on average")
    require_values(members)
    join(members)
    if moves > MAX_MOVES_PER_VALUE:
        raise Failure(f"a value may be moved at most {MAX_MOVES_PER_VALUE} times")


def make_aged(members: Members, aged: Path) -> None:
    """Leaves the data directory in `aged`/data, and the hash that its writer has computed in `aged`/hash."""
    members.start_alone("aged")
    for number in itertools.count(1):
        play_round(members, number)
        if number % 100 == 0 and len(members.store_files()) >= AGED_FILES:
            break
        if number == AGED_FILES:
            raise Failure("this server does not pile up files; STELE_AGE_FORMER_BINARY must be a build of d878bd73")
    members.report_store(f"round {number}")
    expected = hash_of(members, 0)
    members.stop(0)

    shutil.rmtree(aged / "data", ignore_errors=True)
    shutil.copytree(members.data_dir, aged / "data", ignore=shutil.ignore_patterns("reserve.tmp"))
    (aged / "hash").write_text(expected)


def heal_by_itself(members: Members, aged: Path) -> None:
    copy_aged(members, aged)
    members.start_alone()
    require_healing(members, aged)
    join(members)


def heal_through_kills(members: Members, aged: Path) -> None:
    copy_aged(members, aged)
    for kill in range(1, KILLS + 1):
        members.start_alone()
        # Spreads the kills over the healing, and over the steps of a merge.
        goal = AGED_FILES - kill * AGED_FILES // (KILLS + 1)
        members.processes.poll(f"at most {goal} files are left", lambda: len(members.store_files()) <= goal)
        time.sleep(random.uniform(0, 0.1))
        members.processes.kill("member-0")
        members.report.append(f"kill {kill} has left {len(members.store_files())} files")

    members.start_alone()
    require_healing(members, aged)


def heal_on_nearly_full_disk(members: Members, aged: Path) -> None:
    members.data_dir.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", members.data_dir], check=True)
    try:
        shutil.copytree(aged / "data", members.data_dir, dirs_exist_ok=True)
        size = shutil.disk_usage(members.data_dir).used + NEARLY_FULL_FREE_BYTES
        subprocess.run(["mount", "-o", f"remount,size={size}", members.data_dir], check=True)
        members.start_alone()
        members.report.append(f"free beside the reserve: {shutil.disk_usage(members.data_dir).free / MIB:.1f} MiB")
        require_healing(members, aged)
    finally:
        subprocess.run(["umount", "--lazy", members.data_dir], check=True)


def heal_by_defragmentation(members: Members, aged: Path) -> None:
    copy_aged(members, aged)
    members.start_alone()
    members.report.append(f"before the call: {len(members.store_files())} files")
    members.call("maintenance/defragment")
    # The call only starts the rewrite.
    members.processes.poll("the rewrite has ended", lambda: "defragmentation finished" in members.log())
    members.require_few_files()
    require_healing(members, aged)


def play_round(members: Members, number: int) -> None:
    with members.connect() as client:
        response = client.call("kv/put", key=b"kept/%06d" % number, value=value_of(number))
        client.call("kv/compaction", revision=response["header"]["revision"], physical=True)
    members.processes.run_idle_checks(CHECKS_AFTER_COMPACTION)


def pass_time(members: Members) -> bool:
    """Returns false while a merge of blob files is due.

    A merge takes real time, and would end long before the next real round. Without this wait, dozens
    of flushes would split its output. The clock must go on, because the member's rests follow it.
    """
    members.processes.advance(ROUND_SECONDS)
    sizes = [size for path, size in members.store_files().items() if path.endswith(".blob")]
    if len(sizes) <= FIXED_FILES_PER_KIND + sum(sizes) // BYTES_PER_FURTHER_FILE:
        return True
    # A call wakes the member's timers.
    members.revision()
    return False


def value_of(number: int) -> bytes:
    return random.Random(number).randbytes(VALUE_BYTES)


def copy_aged(members: Members, aged: Path) -> None:
    shutil.rmtree(members.data_dir, ignore_errors=True)
    shutil.copytree(aged / "data", members.data_dir)
    members.report.append(f"a new copy has {len(members.store_files())} files")


def require_healing(members: Members, aged: Path) -> None:
    members.processes.retry(members.require_few_files)
    members.report_store("healed")
    require_hash(members, 0, (aged / "hash").read_text())
    require_values(members)
    members.require_no_storage_error()
    members.call("kv/put", key=b"after", value=os.urandom(VALUE_BYTES))


def require_values(members: Members) -> None:
    response = members.call("kv/range", key=b"kept/", range_end=b"kept0")
    values = [base64.b64decode(pair["value"]) for pair in response["kvs"]]
    if values != [value_of(number) for number in range(1, int(response["header"]["revision"]))]:
        raise Failure("the values differ from those that were written")


def hash_of(members: Members, member: int) -> str:
    with members.connect(member) as client:
        response = client.call("maintenance/hashkv")
    return f"{response['hash']} at revision {response['header']['revision']}"


def require_hash(members: Members, member: int, expected: str) -> None:
    actual = hash_of(members, member)
    if actual != expected:
        raise Failure(f"the hash of member-{member} is {actual} instead of {expected}")


def join(members: Members) -> None:
    # The aged directory was written on another port.
    own_id = members.call("maintenance/status")["header"]["member_id"]
    members.call("cluster/member/update", ID=own_id, peerURLs=[members.peer_urls[0]])
    members.call("cluster/member/add", peerURLs=[members.peer_urls[1]])
    members.options = [f"--initial-cluster=member-0={members.peer_urls[0]},member-1={members.peer_urls[1]}"]
    members.start_member(1, "existing")
    members.wait_until_serving(1)
    require_hash(members, 1, hash_of(members, 0))
    members.processes.retry(lambda: members.require_few_files(1))
    members.report.append(f"a new member has joined, with {len(members.store_files(1))} files")
