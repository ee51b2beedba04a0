"""Measures consistent lists through kube-apiserver, on three members of etcd and of stele.

ConfigMaps are updated at a fixed rate, while one client lists ten Secrets. A run has two parts:
1. The lists follow each other without a pause. It measures their latency.
2. The lists come at a fixed rate, so both targets get the same calls. It measures CPU time.

Both targets stay up and take turns. The result is the median of the runs. A run fails if a call
fails, or if the machine cannot keep up with a rate.
"""

import argparse
import os
import statistics
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from calls import percentile
from command_line import add_count, execute, new_parser
from servers import MEMBERS, Failure
from table import print_table
from target import KINDS, Target

# Enough connections that a slow write does not delay the next one.
WRITERS = 8
LISTED_OBJECTS = 10
VALUE_BYTES = 1000
WARM_UP_SECONDS = 3
# The targets' rates are comparable only if each is within this fraction of the requested one.
RATE_TOLERANCE = 0.05


def main() -> None:
    parser = new_parser(__doc__)
    add_count(parser, "--runs", 3, "runs for each target")
    add_count(parser, "--latency-seconds", 10, "the duration of part 1")
    add_count(parser, "--cpu-seconds", 15, "the duration of part 2")
    add_count(parser, "--write-rate", 100, "writes a second")
    add_count(parser, "--list-rate", 5, "lists a second in part 2; etcd sustains fewer than 10")
    execute(parser, run)


def run(options: argparse.Namespace) -> None:
    results: dict[str, list[dict[str, float]]] = {kind: [] for kind in KINDS}
    with ExitStack() as cleanup:
        # The pool is closed last. Its threads end at once when the servers are gone.
        pool = cleanup.enter_context(ThreadPoolExecutor(WRITERS))
        loads = []
        for kind in KINDS:
            target = Target(kind, options)
            cleanup.callback(target.processes.kill_all)
            target.start()
            loads.append(Load(target, options, pool))
        for load in loads:
            load.warm_up()
        for number in range(1, options.runs + 1):
            for load in loads:
                result = load.measure_latency() | load.measure_cpu()
                results[load.target.kind].append(result)
                figures = "; ".join(f"{name} {value:.1f}" for name, value in result.items())
                print(f"run {number}, {load.target.kind}: {figures}", flush=True)
            # Neither target always goes first.
            loads.reverse()
    print_medians(results)


class Load:
    """The clients of one target."""

    def __init__(self, target: Target, options: argparse.Namespace, pool: ThreadPoolExecutor) -> None:
        self.target = target
        self.options = options
        self.pool = pool
        self.reader = target.connect()
        self.writers = [target.connect() for _ in range(WRITERS)]
        for number in range(LISTED_OBJECTS):
            secret = {"metadata": {"name": f"listed-{number}"}}
            target.processes.retry(partial(self.reader.ensure, "secrets", secret))
        for number in range(WRITERS):
            config_map = {"metadata": {"name": f"written-{number}"}}
            target.processes.retry(partial(self.reader.ensure, "configmaps", config_map))

    def warm_up(self) -> None:
        writes = self._start_writes(WARM_UP_SECONDS)
        self._list_consecutively(WARM_UP_SECONDS)
        for write in writes:
            write.result()

    def measure_latency(self) -> dict[str, float]:
        seconds = self.options.latency_seconds
        begun = time.monotonic()
        writes = self._start_writes(seconds)
        latencies = self._list_consecutively(seconds)
        self._finish(writes, begun, seconds)
        return {
            "list mean, ms": 1000 * statistics.mean(latencies),
            "list median, ms": 1000 * percentile(latencies, 50),
            "list p99, ms": 1000 * percentile(latencies, 99),
        }

    def measure_cpu(self) -> dict[str, float]:
        seconds = self.options.cpu_seconds
        rate = self.options.list_rate
        members = [f"member-{member}" for member in MEMBERS]
        apiserver_before = self._cpu_seconds(["kube-apiserver"])
        members_before = self._cpu_seconds(members)

        begun = time.monotonic()
        writes = self._start_writes(seconds)
        call_at(self._list, [begun + number / rate for number in range(rate * seconds)])
        self._finish(writes, begun, seconds)

        apiserver_used = self._cpu_seconds(["kube-apiserver"]) - apiserver_before
        members_used = self._cpu_seconds(members) - members_before
        return {
            "kube-apiserver's CPU, ms/s": 1000 * apiserver_used / seconds,
            "members' CPU, ms/s": 1000 * members_used / seconds,
        }

    def _start_writes(self, seconds: int) -> list[Future[None]]:
        rate = self.options.write_rate
        begun = time.monotonic()
        times = [begun + number / rate for number in range(rate * seconds)]
        return [
            self.pool.submit(call_at, partial(self._write, writer), times[writer::WRITERS])
            for writer in range(WRITERS)
        ]

    def _finish(self, writes: list[Future[None]], begun: float, seconds: int) -> None:
        for write in writes:
            write.result()
        elapsed = time.monotonic() - begun
        if elapsed > seconds * (1 + RATE_TOLERANCE):
            raise Failure(
                f"{self.target.kind} took {elapsed:.1f} s for the calls of {seconds} s;"
                " use an idle machine, or lower --write-rate or --list-rate"
            )

    def _write(self, writer: int) -> None:
        name = f"written-{writer}"
        # kube-apiserver does not store an update that changes nothing.
        value = os.urandom(VALUE_BYTES // 2).hex()
        content = {"metadata": {"name": name}, "data": {"value": value}}
        self.writers[writer].require("PUT", f"configmaps/{name}", content)

    def _list_consecutively(self, seconds: int) -> list[float]:
        latencies = []
        end = time.monotonic() + seconds
        while (begun := time.monotonic()) < end:
            self._list()
            latencies.append(time.monotonic() - begun)
        return latencies

    def _list(self) -> None:
        # A list without a resourceVersion is consistent.
        items = self.reader.require("GET", "secrets")["items"]
        if len(items) != LISTED_OBJECTS:
            raise Failure(f"a list has {len(items)} Secrets instead of {LISTED_OBJECTS}")

    def _cpu_seconds(self, names: list[str]) -> float:
        ticks = 0
        for name in names:
            pid = self.target.processes.running[name].pid
            # utime and stime are the 12th and 13th fields after the command's name.
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")


def call_at(call: Callable[[], None], times: list[float]) -> None:
    """Makes one call at each time, or as soon after it as the previous call has returned."""
    for due in times:
        time.sleep(max(due - time.monotonic(), 0))
        call()


def print_medians(results: dict[str, list[dict[str, float]]]) -> None:
    columns: dict[str, dict[str, str]] = {}
    for name in results["etcd"][0]:
        etcd = statistics.median(result[name] for result in results["etcd"])
        stele = statistics.median(result[name] for result in results["stele"])
        cells = {
            "etcd": f"{etcd:.1f}",
            "stele": f"{stele:.1f}",
            "etcd / stele": f"{etcd / stele:.2f}",
            "stele / etcd": f"{stele / etcd:.2f}",
        }
        for heading, cell in cells.items():
            columns.setdefault(heading, {})[name] = cell
    print_table(columns)


if __name__ == "__main__":
    main()
