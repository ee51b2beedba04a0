"""The job that a server must do on every host: concurrent compare-and-swaps, lists, a watch and a lease."""

from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from threading import Barrier

from gateway import Client, Message, call

COUNTERS = [b"counters/%02d" % number for number in range(16)]
CLIENTS_PER_COUNTER = 2
SWAPS_PER_CLIENT = 2
FINAL_COUNT = CLIENTS_PER_COUNTER * SWAPS_PER_CLIENT
ALL_COUNTERS = {"key": b"counters/", "range_end": b"counters0"}
LEASE = 1
LEASED_KEY = b"leased"


class WrongAnswer(Exception):
    pass


def put_leased_key() -> None:
    call("lease/grant", ID=LEASE, TTL=3600)
    call("kv/put", key=LEASED_KEY, lease=LEASE)


def swap_counters() -> None:
    """Runs all clients at once. A watcher must see each counter go up in steps of one."""
    with closing(Client()) as watcher:
        responses = watcher.stream("watch", create_request=ALL_COUNTERS)
        expect("the creation of the watch", next(responses)["result"].get("created"), True)

        keys = COUNTERS * CLIENTS_PER_COUNTER
        start = Barrier(len(keys))
        with ThreadPoolExecutor(len(keys)) as pool:
            list(pool.map(lambda key: run_client(key, start), keys))

        events: list[Message] = []
        while len(events) < len(COUNTERS) * FINAL_COUNT:
            events += next(responses)["result"]["events"]

    changes = [decode(event["kv"]) for event in events]
    for key in COUNTERS:
        counts = [count for changed, count in changes if changed == key]
        expect(f"the events of {key.decode()}", counts, list(range(1, FINAL_COUNT + 1)))


def check_counters() -> None:
    listed = call("kv/range", **ALL_COUNTERS).get("kvs", [])
    expect("the counters", [decode(kv) for kv in listed], [(key, FINAL_COUNT) for key in COUNTERS])


def revoke_lease() -> None:
    expect("the count of leased keys", call("kv/range", key=LEASED_KEY).get("count"), "1")
    call("lease/revoke", ID=LEASE)
    expect("the keys of the revoked lease", call("kv/range", key=LEASED_KEY).get("kvs", []), [])


def run_client(key: bytes, start: Barrier) -> None:
    start.wait()
    with closing(Client()) as client:
        count = revision = swaps = 0
        while swaps < SWAPS_PER_CLIENT:
            read = {"request_range": {"key": key}}
            response = client.call(
                "kv/txn",
                compare=[{"key": key, "target": "MOD", "mod_revision": revision}],
                success=[{"request_put": {"key": key, "value": b"%d" % (count + 1)}}, read],
                failure=[read],
            )
            [kv] = response["responses"][-1]["response_range"]["kvs"]
            expect("a newer revision after a swap or a conflict", int(kv["mod_revision"]) > revision, True)

            revision = int(kv["mod_revision"])
            _, count = decode(kv)
            if response.get("succeeded"):
                swaps += 1

        listed = dict(map(decode, client.call("kv/range", **ALL_COUNTERS)["kvs"]))
        expect("the client's last swap in its list", listed[key] >= count, True)


def decode(kv: Message) -> tuple[bytes, int]:
    return b64decode(kv["key"]), int(b64decode(kv["value"]))


def expect(subject: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise WrongAnswer(f"{subject}: expected {expected}, got {actual}")
