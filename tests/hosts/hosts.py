"""The hosts on which the job runs. Each combines several conditions, so that few cover them all."""

import random
from dataclasses import dataclass

# An id without an account, as OpenShift assigns it. It is random because RLIMIT_NPROC counts all
# threads of a user, including those of another run.
ARBITRARY_USER = 1_000_000_000 + random.randrange(1_000_000)


@dataclass(frozen=True)
class Host:
    """A limit of `None` is not set. Every host has huge pages, a read-only root and an arbitrary user."""

    cores: int
    memory_mib: int | None = None
    cpus: float | None = None
    threads: int | None = None
    files: int | None = None

    def __str__(self) -> str:
        amounts = {
            "core" if self.cores == 1 else "cores": self.cores,
            "MiB": self.memory_mib,
            "CPUs": self.cpus,
            "threads": self.threads,
            "files": self.files,
        }
        return ", ".join(f"{amount} {unit}" for unit, amount in amounts.items() if amount)


# A CPU quota hides the number of cores from Rust, so only one host has a quota.
VIRTUAL_HOSTS = [
    Host(cores=1, memory_mib=128, files=1024),
    Host(cores=16, memory_mib=128, cpus=0.5, threads=64),
    Host(cores=128, memory_mib=256, files=1024),
    Host(cores=128, threads=64),
]

# Limits on memory and CPU time need cgroups, which only the virtual machine provides.
LOCAL_HOSTS = [
    Host(cores=1, files=1024),
    Host(cores=128, files=1024),
    Host(cores=128, threads=64),
]
