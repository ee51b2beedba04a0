"""Three members and their faults. A fault lasts as long as its `with` block."""

import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from pathlib import Path

from servers import MEMBERS, Cluster, Failure, NotYet, Processes

# The members share a port, because Java finds them by a DNS name.
HOSTS = [f"127.0.0.{10 + member}" for member in MEMBERS]
ADDRESSES = [f"{host}:2379" for host in HOSTS]
# The firewall recognises a member's outgoing connections by its group.
GROUPS = {f"member-{member}": 7000 + member for member in MEMBERS}


class GroupedProcesses(Processes):
    def start(self, name: str, command: list[str]) -> None:
        super().start(name, ["setpriv", f"--regid={GROUPS.get(name, 0)}", "--keep-groups", *command])


class Members(Cluster, ExitStack):
    """Leaving the `with` block kills the members and their clients."""

    def __init__(self, work: Path, built: Path, server: Path, etcdctl: Path) -> None:
        ExitStack.__init__(self)
        Cluster.__init__(self, GroupedProcesses(work), {"server": str(server)}, str(etcdctl), first_port=0)
        self.kinds = ["server" for _ in MEMBERS]
        self.client_urls = [f"http://{address}" for address in ADDRESSES]
        self.peer_urls = [f"http://{host}:2380" for host in HOSTS]
        self.work = work
        self.built = built
        self.disks: dict[int, subprocess.Popen[bytes]] = {}
        self.callback(self.processes.kill_all)

    def log(self, name: str) -> str:
        return (self.work / f"{name}.log").read_text()

    def mount_disk(self, member: int) -> None:
        """Gives the member a disk that can stall. Call this before `start`."""
        folders = [self.work / f"disk-{member}", self.work / f"member-{member}"]
        for folder in folders:
            folder.mkdir(mode=0o700)
        command = [self.built / "bin/slow_disk", *folders]
        # FUSE admits only the group that has mounted it.
        group = GROUPS[f"member-{member}"]
        disk = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, group=group)
        self.enter_context(disk)
        assert disk.stdout and disk.stdout.readline(), "the disk was not mounted"
        self.disks[member] = disk

    def delay_syncs(self, member: int, milliseconds: int) -> int:
        """Returns the number of syncs that were delayed so far."""
        disk = self.disks[member]
        assert disk.stdin and disk.stdout
        disk.stdin.write(b"syncs %d\n" % milliseconds)
        return int(disk.stdout.readline())


Fault = Callable[[Members, int], AbstractContextManager[None]]


def set_up_network() -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    # These rules stay between the cuts, because the kernel tracks connections only while a rule needs that.
    nft("table ip peers { chain sent { type filter hook output priority 0; }; }")
    for group in GROUPS.values():
        nft(f"add rule peers sent meta skgid {group} tcp dport 2380 ct mark set {group}")
    # A cut drops packets on arrival, so that their sender gets no error.
    nft("table ip peers { chain cut { type filter hook input priority 0; }; }")


def nft(*commands: str) -> None:
    subprocess.run(["nft", ";".join(commands)], check=True)


@contextmanager
def cut(members: Members, member: int) -> Iterator[None]:
    """Drops the packets between the member and its peers. Clients still reach it."""
    nft(
        f"add rule peers cut ip daddr {HOSTS[member]} tcp dport 2380 drop",
        f"add rule peers cut ip saddr {HOSTS[member]} tcp sport 2380 drop",
        f"add rule peers cut ct mark {GROUPS[f'member-{member}']} drop",
    )
    try:
        yield
        with suppress(NotYet):
            members.ask([member], "get", "health", "--command-timeout=1s")
            raise Failure(f"member-{member} has a quorum despite the cut")
    finally:
        nft("flush chain peers cut")


@contextmanager
def stall(members: Members, member: int) -> Iterator[None]:
    members.delay_syncs(member, 3_600_000)
    yield
    assert members.delay_syncs(member, 0) > 0, "no sync has stalled"


@contextmanager
def freeze(members: Cluster, member: int) -> Iterator[None]:
    process = members.processes.running[f"member-{member}"]
    process.send_signal(signal.SIGSTOP)
    yield
    process.send_signal(signal.SIGCONT)


@contextmanager
def kill(members: Cluster, member: int) -> Iterator[None]:
    members.processes.kill(f"member-{member}")
    yield
    members.start_member(member, "new")


@contextmanager
def stop(members: Cluster, member: int) -> Iterator[None]:
    members.processes.stop(f"member-{member}")
    yield
    members.start_member(member, "new")
