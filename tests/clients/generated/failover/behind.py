"""A follower misses 60 MB during a cut, and catches up through a link of 4 MB/s."""

import base64
import json
import os
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager

from calls import DEADLINE_SECONDS, HEALTH_BOUND_SECONDS, OK, VICTIM, calls_of, start_probes
from members import ADDRESSES, GROUPS, HOSTS, Members, cut, nft
from servers import Failure, NotYet

VALUE_BYTES = 1_000_000
VALUES = 60
LINK_BYTES_PER_SECOND = 4_000_000
# Packet headers, heartbeats and the probes' puts add a little. A repeated window or snapshot adds more.
MAX_SENT_BYTES = 1.5 * VALUES * VALUE_BYTES
LEADER = VICTIM + 1
# The class 1:1 of tc, as nft reads it.
LINK_CLASS = '"1:1"'


def catch_up(members: Members, changes_route: bool) -> None:
    # The member must get the log, and no snapshot.
    members.options.append("--snapshot-count=100000")
    members.start()
    etcd_client = [f"{members.built}/bin/clientv3", ",".join(ADDRESSES)]
    members.processes.start("clientv3", etcd_client)
    names = ["clientv3", *start_probes(members)]
    # grpc-js has no health check.
    names.remove("node")
    members.move_leader(LEADER)

    with slow_link():
        with cut(members, VICTIM):
            put_values(members)
            # The member must have noticed the cut, so that it has a state to return from.
            time.sleep(HEALTH_BOUND_SECONDS)
        returned = time.time()
        if changes_route:
            delay_dials()
        members.processes.retry(lambda: members.ask([VICTIM], "get", "health", "--command-timeout=1s"))
        seconds = time.time() - returned
        sent_bytes = link_bytes()
    print(f"the member was sent {sent_bytes / 1e6:.0f} MB in {seconds:.0f} s")
    time.sleep(DEADLINE_SECONDS + 0.5)

    if sent_bytes < VALUES * VALUE_BYTES:
        raise Failure("the values have not passed the slow link")
    if sent_bytes > MAX_SENT_BYTES:
        raise Failure("the member was sent much more than it lacked")
    for name in names:
        calls = calls_of(members, name, returned + HEALTH_BOUND_SECONDS)
        failed = [call.began_seconds + HEALTH_BOUND_SECONDS for call in calls if call.code != OK]
        print(f"{name:14}{len(failed):4} of {len(calls)} calls failed")
        if failed or not calls:
            raise Failure(f"calls of {name} have failed that began {failed} s after the return")


def keep_calls_by_default(members: Members) -> None:
    members.options = ["--snapshot-count=100000"]
    members.start()
    members.move_leader(LEADER)

    with slow_link():
        with cut(members, VICTIM):
            put_values(members)
        # A read tells the member how far behind it is.
        for _ in range(4):
            attempts = attempts_of_waiting_read(members)
    if attempts != 1:
        raise Failure(f"etcd's Go client made {attempts} attempts")


def attempts_of_waiting_read(members: Members) -> int:
    before = started_reads(members)
    try:
        members.ask([VICTIM], "get", "health", "--command-timeout=2s")
    except NotYet:
        return started_reads(members) - before
    raise Failure("the member is not behind")


def started_reads(members: Members) -> int:
    with urllib.request.urlopen(f"{members.client_urls[VICTIM]}/metrics", timeout=20) as response:
        lines = response.read().decode().splitlines()
    series = 'grpc_server_started_total{grpc_method="Range",'
    return sum(int(line.split()[-1]) for line in lines if line.startswith(series))


def delay_dials() -> None:
    """The leader first sends through the member's connection, and then overtakes those entries on its own."""
    nft(f"add rule peers cut ip daddr {HOSTS[VICTIM]} tcp dport 2380 reject with tcp reset")
    time.sleep(HEALTH_BOUND_SECONDS)
    nft("flush chain peers cut")


def put_values(members: Members) -> None:
    for number in range(VALUES):
        fields = {"key": b"missed/%d" % number, "value": os.urandom(VALUE_BYTES)}
        body = json.dumps({name: base64.b64encode(data).decode() for name, data in fields.items()})
        urllib.request.urlopen(f"{members.client_urls[LEADER]}/v3/kv/put", body.encode(), timeout=20).close()


@contextmanager
def slow_link() -> Iterator[None]:
    """Limits what the peers send to the member. They may also use a connection that the member has opened."""
    tc("qdisc add dev lo root handle 1: htb")
    tc(f"class add dev lo parent 1: classid 1:1 htb rate {LINK_BYTES_PER_SECOND}bps quantum 65536")
    nft(
        "table ip link { chain sent { type filter hook output priority 0; }; }",
        f"add rule link sent ip daddr {HOSTS[VICTIM]} tcp dport 2380 meta priority set {LINK_CLASS}",
        f"add rule link sent ct mark {GROUPS[f'member-{VICTIM}']} tcp sport 2380 meta priority set {LINK_CLASS}",
    )
    try:
        yield
    finally:
        nft("delete table ip link")
        tc("qdisc delete dev lo root")


def link_bytes() -> int:
    words = tc("-statistics class show dev lo").split()
    return int(words[words.index("Sent") + 1])


def tc(command: str) -> str:
    return subprocess.check_output(["tc", *command.split()], text=True)
