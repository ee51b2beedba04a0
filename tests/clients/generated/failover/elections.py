"""Checks that an ordinary election never leaves clients without a serving member."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from threading import Thread

import grpc
from members import ADDRESSES, Members, kill
from servers import MEMBERS, Failure, NotYet

KILLS = 20
# A member without a leader stops serving after at most 5 s.
OBSERVED_SECONDS = 6
# Encoded HealthCheckResponses. Generated code would be in a package `grpc`, which is the library's name.
SERVING, NOT_SERVING = b"\x08\x01", b"\x08\x02"


def kill_leaders(members: Members) -> None:
    members.start()
    reports = 0
    for number in range(1, KILLS + 1):
        leader = members.leader()
        with ExitStack() as stack:
            survivors = [stack.enter_context(health(members, member)) for member in MEMBERS if member != leader]
            with kill(members, leader):
                time.sleep(OBSERVED_SECONDS)
        if all(NOT_SERVING in statuses for statuses in survivors):
            raise Failure(f"kill {number} has made both survivors NOT_SERVING")
        reports += sum(statuses.count(NOT_SERVING) for statuses in survivors)
        members.wait_for_voters()
    print(f"{KILLS} kills, {reports} reports of NOT_SERVING")

    # A server that always reports SERVING must not pass.
    with health(members, 0) as statuses, kill(members, 1), kill(members, 2):
        time.sleep(OBSERVED_SECONDS)
        if NOT_SERVING not in statuses:
            raise Failure("a member without a quorum is SERVING")


@contextmanager
def health(members: Members, member: int) -> Iterator[list[bytes]]:
    """Waits until the member serves, and yields a list that receives each later status."""
    statuses: list[bytes] = []

    def record(channel: grpc.Channel) -> None:
        watch: grpc.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream("/grpc.health.v1.Health/Watch")
        with suppress(grpc.RpcError):
            for status in watch(b"", wait_for_ready=True):
                statuses.append(status)

    def serves() -> None:
        if statuses[-1:] != [SERVING]:
            raise NotYet(f"member-{member} has reported {statuses}")

    with grpc.insecure_channel(ADDRESSES[member]) as channel:
        recorder = Thread(target=record, args=(channel,))
        recorder.start()
        members.processes.retry(serves)
        statuses.clear()
        yield statuses
        if not recorder.is_alive():
            raise Failure(f"the health stream of member-{member} has ended")
