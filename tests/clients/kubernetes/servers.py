"""The processes of the test: three members, which are managed with etcdctl, and kube-apiserver."""

import json
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

# Long enough for a busy machine, but still catches a hang.
PATIENCE_SECONDS = 120
MEMBERS = range(3)

T = TypeVar("T")


class Failure(Exception):
    """A check has failed."""


class NotYet(Exception):
    """An attempt has failed, and a later one may succeed."""


class Processes:
    """Starts the servers, notices if one of them exits, and stops them."""

    def __init__(self, work: Path) -> None:
        self.work = work
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, command: list[str]) -> None:
        """Starts a process. The kernel kills it if the calling thread ends first."""
        command = ["setpriv", "--pdeathsig", "KILL", *command]
        with (self.work / f"{name}.log").open("ab") as log:
            self.running[name] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def stop(self, name: str) -> int:
        """Returns the exit status, or the negative number of the signal that ended the process."""
        self.running[name].terminate()
        try:
            self.running[name].wait(PATIENCE_SECONDS)
        except subprocess.TimeoutExpired:
            raise Failure(f"{name} does not stop") from None
        return self.running.pop(name).returncode

    def kill(self, name: str) -> None:
        process = self.running.pop(name)
        process.kill()
        process.wait()

    def kill_all(self) -> None:
        for name in list(self.running):
            self.kill(name)

    def retry(
        self, attempt: Callable[[], T], may_exit: str = "", seconds: float = PATIENCE_SECONDS
    ) -> T:
        """Repeats the attempt until it succeeds. Fails at once if a server has exited."""
        deadline = time.monotonic() + seconds
        while True:
            # A copy, because another thread may start or kill a process.
            for name, process in self.running.copy().items():
                if name != may_exit and process.poll() is not None:
                    raise Failure(f"{name} has exited with status {process.returncode}")
            try:
                return attempt()
            except NotYet as reason:
                if time.monotonic() > deadline:
                    raise Failure(f"after {seconds} s: {reason}") from None
            time.sleep(0.5)


class Cluster:
    """Three members. Each keeps its name and addresses when it is replaced."""

    def __init__(
        self, processes: Processes, binaries: dict[str, str], etcdctl: str, first_port: int
    ) -> None:
        self.processes = processes
        self.binaries = binaries
        self.etcdctl = etcdctl
        self.client_urls = [f"http://127.0.0.1:{first_port + 2 * i}" for i in MEMBERS]
        self.peer_urls = [f"http://127.0.0.1:{first_port + 2 * i + 1}" for i in MEMBERS]
        self.kinds = ["etcd" for _ in MEMBERS]
        # Added to the command line of each member.
        self.options: list[str] = []

    def start(self, state: str = "new") -> None:
        for member in MEMBERS:
            self.start_member(member, state)
        self.wait_for_voters()

    def wait_for_voters(self) -> None:
        """Waits until each member serves reads, lists three voters and names the same leader."""

        def attempt() -> None:
            for member in MEMBERS:
                self.ask([member], "get", "health")
                listed = json.loads(self.ask([member], "member", "list"))["members"]
                voters = [each for each in listed if not each.get("isLearner")]
                if len(voters) != len(MEMBERS):
                    raise NotYet(f"member-{member} lists these members: {listed}")

        self.processes.retry(attempt)
        self.leader()

    def leader(self) -> int:
        """Waits until all members name the same leader, and returns it."""
        return self.processes.retry(self._agreed_leader)

    def move_leader(self, to: int) -> None:
        def attempt() -> None:
            leader = self._agreed_leader()
            if leader != to:
                self.ask([leader], "move-leader", self._id(to, [leader]) or "")

        self.processes.retry(attempt)

    def replace(self, member: int, kind: str) -> None:
        """Removes a follower, adds a learner with an empty data directory, and promotes it.

        The follower may be running or not.
        """
        others = [other for other in MEMBERS if other != member]
        name = f"member-{member}"

        # An attempt that reports an error may have taken effect, so each one first reads the list.
        def remove() -> None:
            if old := self._id(member, others):
                self.ask(others, "member", "remove", old)

        def add() -> None:
            if not self._id(member, others):
                urls = f"--peer-urls={self.peer_urls[member]}"
                self.ask(others, "member", "add", name, "--learner", urls)

        def has_learner() -> None:
            # The new member exits if the member that it asks has not applied the change yet.
            if not all(self._id(member, [other]) for other in others):
                raise NotYet(f"{name} is not in every member list")

        def promote() -> None:
            learner = self._find(member, others)
            if learner.get("isLearner"):
                # An operator waits until the learner has started and published its name.
                if not learner.get("name"):
                    raise NotYet(f"{name} has not published its name")
                self.ask(others, "member", "promote", f"{learner['ID']:x}")

        self.processes.retry(remove, may_exit=name)
        if name in self.processes.running:
            self.processes.stop(name)
        shutil.rmtree(self.processes.work / name)
        self.processes.retry(add)
        self.processes.retry(has_learner)
        self.kinds[member] = kind
        self.start_member(member, "existing")
        self.processes.retry(promote)
        self.processes.retry(lambda: self.ask([member], "get", "health"))

    def convert(self, member: int, kind: str) -> None:
        """Stops a member, and starts the other kind of server on its data directory."""
        name = f"member-{member}"
        self.processes.stop(name)
        if kind == "etcd":
            command = [self.binaries["stele"], "convert", f"--to-etcd={self.processes.work / name}"]
            result = subprocess.run(command, capture_output=True, text=True, check=False)
            if result.returncode != 0:
                raise Failure(f"stele convert: {result.stderr.strip()}")
        self.kinds[member] = kind
        self.start_member(member, "new")
        self.processes.retry(lambda: self.ask([member], "get", "health"))

    def compare_hashes(self) -> int:
        """Requires the same hash from all members at the current revision, and returns that."""

        def attempt() -> int:
            revision = int(json.loads(self.ask([0], "get", "health"))["header"]["revision"])
            answers = json.loads(self.ask(list(MEMBERS), "endpoint", "hashkv", f"--rev={revision}"))
            hashes = [answer["HashKV"] for answer in answers]
            if len({each.get("compact_revision") for each in hashes}) > 1:
                raise NotYet(f"the members have compacted to different revisions: {hashes}")
            if len(hashes) != len(MEMBERS) or len({each["hash"] for each in hashes}) > 1:
                raise Failure(f"the hashes of {self.kinds} differ at revision {revision}: {hashes}")
            return revision

        return self.processes.retry(attempt)

    def start_member(self, member: int, state: str) -> None:
        name = f"member-{member}"
        everyone = ",".join(f"member-{i}={self.peer_urls[i]}" for i in MEMBERS)
        command = [
            self.binaries[self.kinds[member]],
            f"--name={name}",
            f"--data-dir={self.processes.work / name}",
            f"--listen-client-urls={self.client_urls[member]}",
            f"--advertise-client-urls={self.client_urls[member]}",
            f"--listen-peer-urls={self.peer_urls[member]}",
            f"--initial-advertise-peer-urls={self.peer_urls[member]}",
            f"--initial-cluster={everyone}",
            f"--initial-cluster-state={state}",
            # etcd keeps 5,000 entries behind a snapshot. So it sends its log to the learners of the
            # first rounds, and a snapshot to later ones.
            "--snapshot-count=1000",
            *self.options,
        ]
        self.processes.start(name, command)

    def ask(self, asked: list[int], *words: str) -> str:
        """Runs etcdctl on these members, and returns its JSON."""
        endpoints = ",".join(self.client_urls[member] for member in asked)
        command = [self.etcdctl, f"--endpoints={endpoints}", "--write-out=json", *words]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise NotYet(f"etcdctl {' '.join(words)}: {result.stderr.strip()}")
        return result.stdout

    def _agreed_leader(self) -> int:
        answers = json.loads(self.ask(list(MEMBERS), "endpoint", "status"))
        statuses = {answer["Endpoint"]: answer["Status"] for answer in answers}
        leaders = {status.get("leader") for status in statuses.values()}
        for member in MEMBERS:
            if leaders == {statuses[self.client_urls[member]]["header"]["member_id"]}:
                return member
        raise NotYet(f"the members name these leaders: {leaders}")

    def _id(self, member: int, asked: list[int]) -> str | None:
        found = self._find(member, asked)
        return f"{found['ID']:x}" if found else None

    def _find(self, member: int, asked: list[int]) -> dict[str, Any]:
        listed = json.loads(self.ask(asked, "member", "list"))["members"]
        return next((each for each in listed if each["peerURLs"] == [self.peer_urls[member]]), {})


def start_apiserver(
    processes: Processes, binary: str, cluster: Cluster, port: int, options: Sequence[str] = ()
) -> str:
    """Starts kube-apiserver and returns an administrator's token. It writes `apiserver.crt`."""
    work = processes.work
    token = secrets.token_hex(16)
    (work / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    key = work / "service-accounts.key"
    subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
    command = [
        binary,
        f"--etcd-servers={','.join(cluster.client_urls)}",
        # The default of five minutes would leave a short run without a compaction.
        "--etcd-compaction-interval=30s",
        "--bind-address=127.0.0.1",
        f"--secure-port={port}",
        "--advertise-address=127.0.0.1",
        # The reconciler refuses a loopback address.
        "--endpoint-reconciler-type=none",
        f"--cert-dir={work}",
        f"--token-auth-file={work / 'tokens.csv'}",
        "--authorization-mode=RBAC",
        "--service-cluster-ip-range=10.0.0.0/24",
        "--service-account-issuer=https://localhost",
        f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}",
        *options,
    ]
    processes.start("kube-apiserver", command)
    return token
