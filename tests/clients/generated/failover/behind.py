"""A follower misses 60 MB during a cut, and catches up through a link of 4 MB/s."""

import base64
import json
import os
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from threading import Event

import grpc
from calls import DEADLINE_SECONDS, HEALTH_BOUND_SECONDS, OK, VICTIM, calls_of, start_probes
from elections import NOT_SERVING, SERVING
from members import ADDRESSES, GROUPS, HOSTS, Members, cut, nft
from servers import Failure, NotYet

VALUE_BYTES = 1_000_000
VALUES = 60
LINK_BYTES_PER_SECOND = 4_000_000
# Packet headers, heartbeats and the probes' puts add a little. A repeated window or snapshot adds more.
MAX_SENT_BYTES = 1.5 * VALUES * VALUE_BYTES
LOAD_BYTES_PER_SECOND = LINK_BYTES_PER_SECOND // 2
LOAD_PUTS_PER_SECOND = 20
LEADER = VICTIM + 1
# The class 1:1 of tc, as nft reads it.
LINK_CLASS = '"1:1"'


def catch_up(members: Members, changes_route: bool, is_busy: bool) -> None:
    # The member must get the log, and no snapshot.
    members.options.append("--snapshot-count=100000")
    members.options.append("--stele-redirect-when-behind")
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
        with load_on_leader(members) if is_busy else nullcontext():
            members.processes.retry(lambda: members.ask([VICTIM], "get", "health", "--command-timeout=1s"))
        seconds = time.time() - returned
        sent_bytes = link_bytes()
    print(f"the member was sent {sent_bytes / 1e6:.0f} MB in {seconds:.0f} s")
    time.sleep(DEADLINE_SECONDS + 0.5)

    if sent_bytes < VALUES * VALUE_BYTES:
        raise Failure("the values have not passed the slow link")
    written_bytes = seconds * LOAD_BYTES_PER_SECOND if is_busy else 0
    if sent_bytes > MAX_SENT_BYTES + written_bytes:
        raise Failure("the member was sent much more than it lacked")
    for name in names:
        calls = calls_of(members, name, returned + HEALTH_BOUND_SECONDS)
        failed = [call.began_seconds + HEALTH_BOUND_SECONDS for call in calls if call.code != OK]
        print(f"{name:14}{len(failed):4} of {len(calls)} calls failed")
        if failed or not calls:
            raise Failure(f"calls of {name} have failed that began {failed} s after the return")


def keep_calls_by_default(members: Members) -> None:
    members.options.append("--stele-report-health")
    members.options.append("--snapshot-count=100000")
    members.start()
    members.move_leader(LEADER)

    with slow_link():
        with cut(members, VICTIM):
            put_values(members)
        # A read tells the member how far behind it is.
        for _ in range(4):
            attempts = attempts_of_waiting_read(members)
        with grpc.insecure_channel(ADDRESSES[VICTIM]) as channel:
            check: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/grpc.health.v1.Health/Check")
            watch: grpc.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream("/grpc.health.v1.Health/Watch")
            watched = next(watch(b"", timeout=DEADLINE_SECONDS))
            checked = check(b"", timeout=DEADLINE_SECONDS)
        read_beside_silent_endpoint(members)

    if checked != NOT_SERVING:
        raise Failure("the member is behind, and passes a probe")
    if watched != SERVING:
        raise Failure("a generated client that knows only this member would send no call")
    if attempts != 1:
        raise Failure(f"etcd's Go client made {attempts} attempts")


def read_beside_silent_endpoint(members: Members) -> None:
    """stele's commands must not give up a member that answers, and wait for one that is frozen."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoints = f"--endpoints={ADDRESSES[VICTIM]},127.0.0.1:{silent.getsockname()[1]}"
        command = [members.binaries["server"], "get", "health", "--consistency=s", "--dial-timeout=20s", endpoints]
        if subprocess.run(command, check=False).returncode != 0:
            raise Failure("stele get has not used the member that is behind")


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
        put(members, b"missed/%d" % number, VALUE_BYTES)


def put(members: Members, key: bytes, value_bytes: int) -> None:
    fields = {"key": key, "value": os.urandom(value_bytes)}
    body = json.dumps({name: base64.b64encode(data).decode() for name, data in fields.items()})
    urllib.request.urlopen(f"{members.client_urls[LEADER]}/v3/kv/put", body.encode(), timeout=20).close()


@contextmanager
def load_on_leader(members: Members) -> Iterator[None]:
    """The writes keep the link full for longer, and each read adds a heartbeat."""
    ended = Event()
    with ThreadPoolExecutor() as pool:
        tasks = [pool.submit(keep_writing, members, ended), pool.submit(keep_reading, ended)]
        try:
            yield
        finally:
            ended.set()
    for task in tasks:
        task.result()


def keep_writing(members: Members, ended: Event) -> None:
    while not ended.wait(1 / LOAD_PUTS_PER_SECOND):
        put(members, b"busy", LOAD_BYTES_PER_SECOND // LOAD_PUTS_PER_SECOND)


def keep_reading(ended: Event) -> None:
    range_of_one_key = b"\x0a\x01k"
    with grpc.insecure_channel(ADDRESSES[LEADER]) as channel:
        read: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/etcdserverpb.KV/Range")
        while not ended.wait(0.001):
            read(range_of_one_key, timeout=20)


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
