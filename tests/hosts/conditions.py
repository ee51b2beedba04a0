"""Imposes a host's conditions on a server, and verifies on the running process that they are in force."""

import os
import re
import tempfile
from abc import ABC, abstractmethod
from pathlib import Path

import gateway
from hosts import ARBITRARY_USER, Host

CGROUPS = Path("/sys/fs/cgroup")
HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage/enabled")
CPU_PERIOD_MICROSECONDS = 100_000


class Condition(ABC):
    @abstractmethod
    def wrapper(self) -> list[str]:
        """A command that imposes the condition, and then replaces itself with its further arguments."""

    @abstractmethod
    def is_in_force(self, process: Path, log: str) -> bool:
        """`process` is the server's folder in /proc."""

    def events(self) -> list[str]:
        """The kernel's record of exceeded limits, to explain a failure."""
        return []


def conditions_of(host: Host, binary: Path, volume: Path, is_virtual: bool) -> list[Condition]:
    """The order is that of the wrappers: those that need root come before the change of user."""
    conditions: list[Condition] = [ReadOnlyRoot(volume)]
    if is_virtual:
        conditions += [Cgroup(host), HugePages()]
    elif host.threads:
        conditions.append(ResourceLimit("nproc", "Max processes", host.threads))
    if host.files:
        conditions.append(ResourceLimit("nofile", "Max open files", host.files))
    conditions.append(ArbitraryUser())

    # Go does not call the C library, so a preloaded library has no effect on etcd.
    if binary.name == "etcd":
        return [*conditions, GoCores(host.cores)]
    if not is_virtual:
        conditions.append(EmulatedHugePages())
    return [*conditions, EmulatedCores(host.cores, binary.with_name("emulate.so"))]


class ReadOnlyRoot(Condition):
    def __init__(self, volume: Path) -> None:
        self.volume = volume

    def wrapper(self) -> list[str]:
        # /tmp may be a file system of its own.
        script = """
            mount --bind /tmp /tmp
            mount --bind "$0" "$0"
            mount -o remount,bind,ro /tmp
            mount -o remount,bind,ro /
            exec "$@"
        """
        return ["unshare", "--mount", "sh", "-ec", script, str(self.volume)]

    def is_in_force(self, process: Path, log: str) -> bool:
        return all(os.statvfs(process / folder).f_flag & os.ST_RDONLY for folder in ("root", "root/tmp"))


class Cgroup(Condition):
    """The cgroup lasts until the virtual machine stops."""

    def __init__(self, host: Host) -> None:
        quota = int(host.cpus * CPU_PERIOD_MICROSECONDS) if host.cpus else "max"
        self.limits = {
            "memory.max": str(host.memory_mib << 20) if host.memory_mib else "max",
            "cpu.max": f"{quota} {CPU_PERIOD_MICROSECONDS}",
            "pids.max": str(host.threads or "max"),
        }
        self.folder = Path(tempfile.mkdtemp(dir=CGROUPS))
        # The server reads its own limits.
        self.folder.chmod(0o755)
        for name, limit in self.limits.items():
            (self.folder / name).write_text(limit)

    def wrapper(self) -> list[str]:
        return ["sh", "-ec", 'echo $$ >"$0"; exec "$@"', str(self.folder / "cgroup.procs")]

    def is_in_force(self, process: Path, log: str) -> bool:
        has_limits = all(self.read(name) == [limit] for name, limit in self.limits.items())
        return has_limits and process.name in self.read("cgroup.procs")

    def events(self) -> list[str]:
        files = ("memory.events", "pids.events")
        return [f"{name}: {line}" for name in files for line in self.read(name) if not line.endswith(" 0")]

    def read(self, name: str) -> list[str]:
        return (self.folder / name).read_text().splitlines()


class ResourceLimit(Condition):
    """Sets the hard limit too, because both servers may raise a soft one."""

    def __init__(self, option: str, label: str, limit: int) -> None:
        self.option = option
        self.label = label
        self.limit = limit

    def wrapper(self) -> list[str]:
        return ["prlimit", f"--{self.option}={self.limit}"]

    def is_in_force(self, process: Path, log: str) -> bool:
        return bool(re.search(rf"{self.label} +\d+ +{self.limit} ", (process / "limits").read_text()))


class ArbitraryUser(Condition):
    def wrapper(self) -> list[str]:
        return ["setpriv", f"--reuid={ARBITRARY_USER}", f"--regid={ARBITRARY_USER}", "--clear-groups"]

    def is_in_force(self, process: Path, log: str) -> bool:
        status = (process / "status").read_text()
        # Some capabilities would lift the limit on threads.
        return f"Uid:\t{ARBITRARY_USER}\t{ARBITRARY_USER}\t" in status and f"CapEff:\t{0:016}" in status


class HugePages(Condition):
    """The virtual machine boots with this setting."""

    def wrapper(self) -> list[str]:
        return []

    def is_in_force(self, process: Path, log: str) -> bool:
        return "[always]" in HUGE_PAGES.read_text()


class EmulatedHugePages(Condition):
    """Uses the library that `EmulatedCores` preloads."""

    def wrapper(self) -> list[str]:
        return ["env", "EMULATED_HUGE_PAGES=1"]

    def is_in_force(self, process: Path, log: str) -> bool:
        # The server may turn huge pages off for itself, but must not inherit that setting.
        is_inherited = "THP_enabled:\t0" in Path("/proc/self/status").read_text()
        return "emulating huge pages" in log and "[never]" not in HUGE_PAGES.read_text() and not is_inherited


class EmulatedCores(Condition):
    def __init__(self, cores: int, library: Path) -> None:
        self.cores = cores
        self.library = library

    def wrapper(self) -> list[str]:
        return ["env", f"EMULATED_CORES={self.cores}", f"LD_PRELOAD={self.library}"]

    def is_in_force(self, process: Path, log: str) -> bool:
        return "emulating cores" in log


class GoCores(Condition):
    def __init__(self, cores: int) -> None:
        self.cores = cores

    def wrapper(self) -> list[str]:
        return ["env", f"GOMAXPROCS={self.cores}"]

    def is_in_force(self, process: Path, log: str) -> bool:
        return f"go_sched_gomaxprocs_threads {self.cores}\n" in gateway.get("/metrics")
