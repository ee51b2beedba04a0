"""A background thread that repeats one step, and reports its error to the main thread."""

import threading

from servers import Failure


class Worker(threading.Thread):
    """Calls `step`, and waits `pause_seconds` after each call."""

    def __init__(self, pause_seconds: float) -> None:
        super().__init__(daemon=True)
        self.pause_seconds = pause_seconds
        self.stopping = threading.Event()
        self.error: Exception | None = None

    def run(self) -> None:
        try:
            while not self.stopping.is_set():
                self.step()
                self.stopping.wait(self.pause_seconds)
        except Exception as error:
            self.error = error

    def step(self) -> None:
        raise NotImplementedError

    def check(self) -> None:
        """Fails if a step has raised an error."""
        if self.error:
            raise Failure(f"{type(self).__name__}: {self.error!r}")

    def stop(self) -> None:
        """Waits for the current step to end."""
        self.stopping.set()
        if self.is_alive():
            self.join()
