"""Three copies of the example in each language. Each language has its own keys, and all share the members."""

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from threading import Event
from typing import TypeVar
from unittest.mock import patch

from ledger import Ledger
from servers import PATIENCE_SECONDS, Cluster, Failure, NotYet
from store import PASSWORD, Store

COPIES = 3
TOKEN_SECONDS = 2

T = TypeVar("T")
Commands = dict[str, list[str]]


def commands_in(built: Path) -> Commands:
    return {
        "go": [f"{built}/bin/app"],
        "python": [sys.executable, f"{built}/main.py"],
        "typescript": ["node", f"{built}/typescript/main.js"],
    }


def has_faults(members: Cluster) -> bool:
    """etcd cannot inject any."""
    return "--stele-faults" in members.options


@contextmanager
def secured(members: Cluster) -> Iterator[None]:
    """Starts the members, with a user `app` whose tokens soon expire."""
    usage = subprocess.run([members.binaries["server"], "--help"], capture_output=True, text=True, check=False)
    if "--stele-" in usage.stdout + usage.stderr:
        members.options.append("--stele-faults")
    members.options += [f"--auth-token-ttl={TOKEN_SECONDS}", "--bcrypt-cost=4"]
    members.start()
    for command in (
        f"user add root:{PASSWORD}",
        "user grant-role root root",
        f"user add app:{PASSWORD}",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "user grant-role app app",
        "auth enable",
    ):
        members.ask([0], *command.split())
    with patch.dict(os.environ, ETCDCTL_USER=f"root:{PASSWORD}"):
        yield


@dataclass(frozen=True)
class Copy:
    language: str
    number: int

    @property
    def name(self) -> str:
        return f"{self.language}-{self.number}"


class Schedulers:
    def __init__(self, members: Cluster, store: Store, commands: Commands, ttl_seconds: int) -> None:
        self.members = members
        self.processes = members.processes
        self.store = store
        self.commands = commands
        self.ttl_seconds = ttl_seconds
        self.patience_seconds = PATIENCE_SECONDS
        self.copies = [Copy(language, number) for language in commands for number in range(COPIES)]
        # The TTL keeps apart the runs on one cluster.
        self.ledgers = {language: Ledger(store, f"app/{language}-{ttl_seconds}") for language in commands}

    def command(self, language: str, **changes: str) -> list[str]:
        variables = {
            "ENDPOINT": ",".join(self.members.client_urls),
            "USER": "app",
            "PASSWORD": PASSWORD,
            "SCHEDULER": self.ledgers[language].name,
            "TTL": str(self.ttl_seconds),
            "SECONDS": "0",
        }
        settings = [f"STELE_{name}={value}" for name, value in (variables | changes).items()]
        return ["env", *settings, *self.commands[language]]

    def start(self, copy: Copy) -> None:
        self.processes.start(copy.name, self.command(copy.language))

    def stop(self, copy: Copy) -> None:
        if (status := self.processes.stop(copy.name)) != 0:
            raise Failure(f"{copy.name} has stopped with status {status}")

    def freeze(self, copies: list[Copy]) -> None:
        for copy in copies:
            self.processes.running[copy.name].send_signal(signal.SIGSTOP)

    def thaw(self, copies: list[Copy]) -> None:
        for copy in copies:
            self.processes.running[copy.name].send_signal(signal.SIGCONT)

    def log(self, copy: Copy) -> str:
        path = self.processes.work / f"{copy.name}.log"
        return path.read_text() if path.exists() else ""

    def wait(self, attempt: Callable[[], T]) -> T:
        return self.processes.retry(attempt, seconds=self.patience_seconds)

    def leaders(self) -> dict[Copy, int]:
        """Waits until all copies are candidates and each language's leader knows that it leads. Returns the tokens."""

        def attempt() -> dict[Copy, int]:
            leaders = {}
            for language, ledger in self.ledgers.items():
                candidates = ledger.candidates()
                if len(candidates) != COPIES:
                    raise NotYet(f"{ledger.name} has {len(candidates)} candidates")
                token = candidates[0].create_revision
                told = [copy for copy in self.copies if self.token(copy) == token]
                if not told:
                    raise NotYet(f"no copy in {language} leads with token {token}")
                leaders[told[0]] = token
            return leaders

        return self.wait(attempt)

    def token(self, copy: Copy) -> int | None:
        """The token with which the copy believes that it leads."""
        changes = re.findall(r"leading with token (\d+)\n|not leading", self.log(copy))
        return int(changes[-1]) if changes and changes[-1] else None

    def submit(self, count: int = 3) -> None:
        for ledger in self.ledgers.values():
            ledger.submit(count)

    def audit(self) -> None:
        """Waits until the jobs so far are assigned, and judges all assignments."""
        submitted = {ledger: ledger.submitted.copy() for ledger in self.ledgers.values()}

        def attempt() -> None:
            for ledger, jobs in submitted.items():
                ledger.audit(jobs)

        self.wait(attempt)

    def work(self) -> None:
        """Proves that each language has a leader whose watch works."""
        self.submit()
        self.audit()

    @contextmanager
    def load(self) -> Iterator[None]:
        """Keeps submitting jobs, so that faults hit writes that are under way."""
        ended = Event()

        def keep_submitting() -> None:
            # On etcd, a third of the calls fail during a cut, and a leader then assigns about ten jobs a second.
            while not ended.wait(0.2):
                self.submit(1)

        with ThreadPoolExecutor() as pool:
            submitter = pool.submit(keep_submitting)
            try:
                yield
            finally:
                ended.set()
        submitter.result()
        self.audit()

    @contextmanager
    def must_log(self, *patterns: str) -> Iterator[None]:
        """Proves that a fault has hit: in each language, new lines must match each pattern."""
        marks = {copy: len(self.log(copy)) for copy in self.copies}
        yield

        def attempt() -> None:
            for language in self.commands:
                lines = "".join(self.log(copy)[marks[copy] :] for copy in self.copies if copy.language == language)
                if missing := [pattern for pattern in patterns if not re.search(pattern, lines)]:
                    raise NotYet(f"no copy in {language} has logged {missing}")

        self.wait(attempt)

    def fault(self, *words: str, member: int | None = None) -> None:
        """Runs `stele fault` on one member, or on all."""
        urls = self.members.client_urls if member is None else [self.members.client_urls[member]]
        command = [self.members.binaries["server"], "fault", *words, f"--endpoints={','.join(urls)}"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


Scenario = Callable[[Schedulers], None]


def run(members: Cluster, commands: Commands, ttl_seconds: int, scenarios: dict[str, Scenario]) -> None:
    """Runs the scenarios in turn on the same copies. After each, every language must assign new jobs."""
    with closing(Store(members.client_urls)) as store:
        schedulers = Schedulers(members, store, commands, ttl_seconds)
        for copy in schedulers.copies:
            schedulers.start(copy)
        for name, scenario in scenarios.items():
            began = time.monotonic()
            schedulers.leaders()
            scenario(schedulers)
            schedulers.work()
            print(f"ok {name} ({time.monotonic() - began:.0f} s)")

        # A copy that is still starting has no handler for the signal yet.
        schedulers.leaders()
        for copy in schedulers.copies:
            schedulers.stop(copy)
        schedulers.audit()
