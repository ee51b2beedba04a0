"""Breaks archives while a real Prometheus evaluates docker/monitoring/alerts.yaml, unchanged.

Each situation is one cluster and one job of Prometheus. They run at the same time, for about nine
minutes. `make archive-alerts` runs this program; its arguments select situations by name.
"""

import json
import os
import shutil
import struct
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from servers import REPOSITORY, Cluster, Servers, run, until

BEHIND, FAILING, WITHOUT_WRITER = "SteleArchiveBehind", "SteleArchiveFailing", "SteleArchiveWithoutWriter"
# A base is retried for two minutes, and a rule waits for five. The rest is for a busy machine.
ALERT_SECONDS = 600
# Longer than a growing age needs to fire its alert.
SILENT_SECONDS = 450
SHORT_RETENTION = "--stele-archive-retention=30s"
BASE_UPLOADS = r"(PUT|POST) [^?]*/bases/"


def requests_refused(cluster: Cluster) -> None:
    cluster.start()
    cluster.relay.refuse(".", 403)
    expect_alerts(cluster, BEHIND)


def etcd_leads(cluster: Cluster) -> None:
    cluster.start(steles=2, etcds=1)
    cluster.elect(cluster.members[2])
    expect_alerts(cluster, BEHIND, WITHOUT_WRITER)


def refused_after_clock_step(cluster: Cluster) -> None:
    library, offset = str(cluster.dir / "clock.so"), cluster.dir / "offset"
    offset.touch()
    run("cc", "-shared", "-fPIC", f'-DOFFSET_FILE="{offset}"', "-o", library, f"{REPOSITORY}/tests/archive/clock.c")
    cluster.variables["LD_PRELOAD"] = library
    cluster.start()
    # An S3 server refuses a clock that is 15 minutes off.
    offset.write_bytes(struct.pack("q", 14 * 60))
    cluster.write(seconds=3)
    stamp_ms = int(cluster.objects("log")[-1].name.split("-")[-1])
    assert stamp_ms / 1000 > time.time() + 600, "the member's clock has not stepped"
    offset.write_bytes(struct.pack("q", 0))
    cluster.relay.refuse(".", 403)
    expect_alerts(cluster, BEHIND)


def hole_stays(cluster: Cluster) -> None:
    cluster.start()
    cluster.relay.refuse(BASE_UPLOADS, 403)
    # A merged segment would close the hole too. Its name has its last and its first entry.
    early = "|".join(map(str, range(lose_segment(cluster) + 1)))
    cluster.relay.refuse(rf"{BASE_UPLOADS}|PUT .*/log/\d+-({early})-", 403)
    expect_alerts(cluster, BEHIND)


def hole_heals(cluster: Cluster) -> None:
    cluster.start()
    lose_segment(cluster)
    cluster.write(seconds=90)
    expect_restore(cluster)
    cluster.write(seconds=SILENT_SECONDS - 90)
    assert not (fired := cluster.alerts("firing")), fired


def bases_fail(cluster: Cluster) -> None:
    cluster.start(SHORT_RETENTION)
    cluster.relay.refuse(BASE_UPLOADS, 503)
    expect_alerts(cluster, FAILING)
    expect_restore(cluster)


def deletions_fail(cluster: Cluster) -> None:
    cluster.start(SHORT_RETENTION)
    cluster.relay.refuse(r"DELETE |POST .*\?delete", 403)
    expect_alerts(cluster, FAILING)
    expect_restore(cluster)


def healthy_and_idle(cluster: Cluster) -> None:
    cluster.start(steles=3)
    time.sleep(SILENT_SECONDS)
    expect_health(cluster)


def healthy_with_new_leaders(cluster: Cluster) -> None:
    """Leaders hand over and are killed, in an idle cluster at first, and then between writes."""
    cluster.start(steles=3)
    for pass_time in [time.sleep, cluster.write]:
        for member in cluster.members:
            cluster.elect(member)
            pass_time(SILENT_SECONDS / 12)
            member.process.kill()
            member.process.wait()
            member.start()
            until("the member is back", member.status)
            pass_time(SILENT_SECONDS / 12)
    expect_health(cluster)


SITUATIONS = [
    requests_refused,
    etcd_leads,
    refused_after_clock_step,
    hole_stays,
    hole_heals,
    bases_fail,
    deletions_fail,
    healthy_and_idle,
    healthy_with_new_leaders,
]


def lose_segment(cluster: Cluster) -> int:
    """Returns the index of the last lost entry."""
    cluster.write(seconds=6)
    segment = cluster.objects("log")[-2]
    shutil.rmtree(segment)
    return int(segment.name.split("-")[0])


def expect_alerts(cluster: Cluster, *names: str) -> None:
    deadline = time.monotonic() + ALERT_SECONDS
    while missing := set(names) - cluster.alerts("firing"):
        assert time.monotonic() < deadline, f"{missing} did not fire"
        cluster.write(seconds=5)


def expect_health(cluster: Cluster) -> None:
    assert not (fired := cluster.alerts("firing")), fired
    # Only the lack of a writer is normal for a moment, during an election.
    assert not (pending := cluster.alerts("pending") - {WITHOUT_WRITER}), pending
    expect_restore(cluster)


def expect_restore(cluster: Cluster) -> None:
    live = cluster.members[0].call("maintenance/hashkv")
    stele, file = os.environ["STELE_BINARY"], cluster.dir / "restored.db"

    def has_live_hash() -> bool:
        file.unlink(missing_ok=True)
        run(stele, "archive", "restore", cluster.url, str(file), variables=cluster.variables)
        return bool(json.loads(run(stele, "hashkv", str(file), "-w", "json"))["hash"] == live["hash"])

    until("a restore has the live hash", has_live_hash, seconds=20)


def passes(servers: Servers, situation: Callable[[Cluster], None]) -> bool:
    cluster, began = Cluster(servers, situation.__name__), time.monotonic()
    try:
        situation(cluster)
    except Exception:
        print(f"FAILED {cluster.job}\n{traceback.format_exc()}{cluster.log_tails()}", flush=True)
        return False
    fired = ", ".join(sorted(cluster.alerts("firing"))) or "no alert"
    [age] = servers.query(f'max(max_over_time(stele_archive_age_seconds{{job="{cluster.job}"}}[1h]))')
    seconds, age_seconds = time.monotonic() - began, float(age["value"][1])
    print(f"ok {cluster.job}: {fired} after {seconds:.0f} s; the age reached {age_seconds:.0f} s", flush=True)
    return True


def main() -> None:
    by_name = {situation.__name__: situation for situation in SITUATIONS}
    chosen = [by_name[name] for name in sys.argv[1:] or by_name]
    with ThreadPoolExecutor(len(chosen)) as pool, Servers() as servers:
        servers.start()
        results = list(pool.map(lambda situation: passes(servers, situation), chosen))
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
