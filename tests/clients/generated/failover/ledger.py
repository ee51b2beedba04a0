"""Submits jobs to one scheduler, and judges what its copies have written.

Chaos compacts the history, so the ledger does not read it. Instead it collects sightings: each look
at the election, and each assignment, shows who led at one revision. Tokens only rise. So an assignment
comes from a former leader if an earlier revision was seen with a higher token.
"""

import uuid

from mvccpb.kv_pb2 import KeyValue
from servers import Failure, NotYet
from store import Store


class Ledger:
    def __init__(self, store: Store, name: str) -> None:
        self.store = store
        self.name = name
        self.submitted: list[str] = []
        # A revision, and the lowest token that may write after it.
        self.sightings: list[tuple[int, int]] = []

    def submit(self, count: int) -> None:
        """The jobs share a revision, so a watch delivers them in one response."""
        batch = uuid.uuid4().hex
        jobs = [f"{batch}-{number}" for number in range(count)]
        self.store.create([f"{self.name}/queue/{job}" for job in jobs], unless_exists=f"receipts/{batch}")
        self.submitted.extend(jobs)

    def candidates(self) -> list[KeyValue]:
        """The leader comes first."""
        found = self.store.read(f"{self.name}/leader")
        candidates = sorted(found.kvs, key=lambda kv: kv.create_revision)
        revision = found.header.revision
        self.sightings.append((revision, candidates[0].create_revision if candidates else revision + 1))
        return candidates

    def audit(self, jobs: list[str]) -> None:
        """Raises Failure for a wrong assignment, and NotYet while one of these jobs has none."""
        self.candidates()
        assigned = self.store.read(f"{self.name}/assigned").kvs
        if repeated := [kv.key for kv in assigned if kv.version != 1]:
            raise Failure(f"these jobs were assigned twice: {repeated}")

        writes = [(kv.mod_revision, int(kv.value.split()[-1])) for kv in assigned]
        highest = 0
        for revision, token in sorted(writes + self.sightings):
            if token < highest and (revision, token) in writes:
                raise Failure(f"a former leader of {self.name} has written at revision {revision}, with token {token}")
            highest = max(highest, token)

        if waiting := set(jobs) - {kv.key.decode().rpartition("/")[2] for kv in assigned}:
            raise NotYet(f"{len(waiting)} jobs of {self.name} are not assigned")
