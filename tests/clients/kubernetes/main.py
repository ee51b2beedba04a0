"""Converts and replaces a cluster's members while kube-apiserver uses it. See main.sh.

After each step it checks that
- the watchers got exactly the acknowledged writes, in order and with the same revisions,
- a list contains every write acknowledged before it, and equals the events up to its revision,
- all members have the same hash.

A pause is a time in which no writer gets an acknowledgement. Pauses are printed but not judged,
because they depend on the machine's load.
"""

import argparse
import signal
import sys
import time
from collections.abc import Callable
from itertools import pairwise, product
from pathlib import Path

from servers import MEMBERS, Cluster, Failure, NotYet, Processes, start_apiserver
from traffic import RESOURCES, Api, Change, Watcher, Writer, connect

WRITERS = 8


def main() -> None:
    parser = argparse.ArgumentParser()
    for name in ("etcd", "stele", "etcdctl", "apiserver"):
        parser.add_argument(f"--{name}", required=True)
    parser.add_argument("--work", type=Path, required=True)
    parser.add_argument("--rounds", type=int, required=True)
    parser.add_argument("--first-port", type=int, required=True)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    processes = Processes(options.work)
    try:
        run(options, processes)
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
    finally:
        processes.kill_all()


def run(options: argparse.Namespace, processes: Processes) -> None:
    binaries = {"etcd": options.etcd, "stele": options.stele}
    cluster = Cluster(processes, binaries, options.etcdctl, options.first_port)
    cluster.start()
    port = options.first_port + 2 * len(MEMBERS)
    token = start_apiserver(processes, options.apiserver, cluster, port)
    load = Load(processes, lambda: connect(processes, port, token))
    load.check()
    started = time.monotonic()
    for round in range(1, options.rounds + 1):
        for kind, member in product(("stele", "etcd"), MEMBERS):
            begun = time.monotonic()
            cluster.convert(member, kind)
            load.check()
            print(
                f"round {round}: {' '.join(cluster.kinds)}, converted in place, equal at",
                f"revision {cluster.compare_hashes()}, {load.describe_pauses(begun)}",
                flush=True,
            )
        for kind in ("stele", "etcd"):
            for member in MEMBERS:
                begun = time.monotonic()
                # In odd rounds the old kind leads as long as possible. In even rounds each new
                # member leads at once. So both kinds send their state to both kinds.
                if cluster.leader() == member:
                    cluster.move_leader((member + 1) % len(MEMBERS))
                leader = cluster.kinds[cluster.leader()]
                cluster.replace(member, kind)
                if round % 2 == 0:
                    cluster.move_leader(member)
                load.check()
                revision = cluster.compare_hashes()
                print(
                    f"round {round}: {' '.join(cluster.kinds)}, joined under {leader}, equal at",
                    f"revision {revision}, {load.describe_pauses(begun)}",
                    flush=True,
                )
    load.finish()
    print(f"passed: {options.rounds} rounds, {load.describe_pauses(started)}")


class Load:
    """The writers and watchers, and the comparison of their records."""

    def __init__(self, processes: Processes, connect: Callable[[], Api]) -> None:
        self.processes = processes
        self.api = connect()
        self.watchers = {
            resource: processes.retry(lambda: Watcher(connect(), resource))  # noqa: B023
            for resource in RESOURCES
        }
        self.writers = [
            Writer(connect(), RESOURCES[number % len(RESOURCES)], number)
            for number in range(WRITERS)
        ]
        self.clients = [*self.watchers.values(), *self.writers]
        for client in self.clients:
            client.start()

    def check(self) -> None:
        for resource in RESOURCES:
            self._check(resource)

    def finish(self) -> None:
        """Stops the writers, and requires that the watchers have got nothing but their writes."""
        for writer in self.writers:
            writer.is_stopping = True
        for writer in self.writers:
            writer.join()
        self.check()
        writes = sum(len(writer.changes) for writer in self.writers)
        events = sum(len(watcher.changes) for watcher in self.watchers.values())
        if writes != events:
            raise Failure(f"{writes} writes caused {events} events")
        failed = sum(len(writer.failed_attempts) for writer in self.writers)
        resumed = sum(len(watcher.interruptions) for watcher in self.watchers.values())
        print(f"{writes} writes, {events} events, {failed} retried requests, {resumed} resumed watches")

    def describe_pauses(self, since: float) -> str:
        times = [each for writer in self.writers for each in writer.times[:] if each[1] > since]
        ends = sorted([since, *(end for _, end in times)])
        pause = max(later - earlier for earlier, later in pairwise(ends))
        slowest = max(end - begin for begin, end in times)
        return f"longest pause {pause:.2f} s, slowest write {slowest:.2f} s"

    def _check(self, resource: str) -> None:
        watcher = self.watchers[resource]
        writers = [writer for writer in self.writers if writer.resource == resource]
        before = [len(writer.changes) for writer in writers]
        revision, listed = self.processes.retry(lambda: self.api.list_all(resource))
        after = [len(writer.changes) for writer in writers]

        def compare_events() -> None:
            for client in self.clients:
                if client.error:
                    raise Failure(repr(client.error))
            for writer, acknowledged, count in zip(writers, before, after, strict=True):
                seen = [change for change in watcher.changes[:] if change.writer == writer.number]
                written = writer.changes[:]
                for write, event in zip(written, seen, strict=False):
                    if not write.matches(event):
                        raise Failure(f"{resource}: wrote {write}, but the watcher got {event}")
                # The write that was in flight at the end of the list may be in it.
                needed = count + 1 if writer.is_alive() else len(written)
                if min(len(written), len(seen)) < needed:
                    raise NotYet(
                        f"writer {writer.number} has {len(written)} writes and {len(seen)} events"
                    )
                if acknowledged and seen[acknowledged - 1].revision > revision:
                    raise Failure(f"a list at {revision} misses {seen[acknowledged - 1]}")

        self.processes.retry(compare_events)
        expected = replay(watcher.changes[:], revision)
        actual = {name: (item.serial, item.revision) for name, item in listed.items()}
        if actual != expected:
            differences = sorted(actual.items() ^ expected.items())
            raise Failure(f"the list of {resource} at {revision} and the events differ: {differences}")


def replay(events: list[Change], revision: int) -> dict[str, tuple[int, int]]:
    """Returns the serial and the revision of each object that exists at the revision."""
    objects = {}
    for event in events:
        if event.revision <= revision:
            objects[event.name] = (event.serial, event.revision)
            if event.type == "DELETED":
                del objects[event.name]
    return objects


if __name__ == "__main__":
    main()
