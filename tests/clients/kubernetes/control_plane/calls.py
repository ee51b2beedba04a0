"""Records the latency and the failures of the test's own API calls."""

import math
import time
from typing import Any

from servers import NotYet
from traffic import Api

# Longer than the seven seconds after which etcd reports a lost proposal.
TIMEOUT = "timeout=10s"


class Calls:
    """One thread's calls. A failed call counts with the time that it took to fail."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.seconds: list[float] = []
        self.failures = 0

    def send(self, method: str, path: str, body: object = None) -> Any | None:
        """Returns the answer, or None if the outcome is unknown. Fails if the call is refused."""
        begun = time.monotonic()
        try:
            return self.api.require(method, f"{path}?{TIMEOUT}", body)
        except NotYet:
            self.failures += 1
            return None
        finally:
            self.seconds.append(time.monotonic() - begun)


def percentile(values: list[float], percent: int) -> float:
    rank = math.ceil(len(values) * percent / 100)
    return sorted(values)[rank - 1]
