"""The agent's timers for retries."""


class Retries:
    """Exponential backoff for failed operations, tracked by name."""

    def __init__(self, pause_min_s: float, pause_max_s: float) -> None:
        self._pause_min_s = pause_min_s
        self._pause_max_s = pause_max_s
        self._times: dict[str, float] = {}
        self._failures: dict[str, int] = {}

    def note_failure(self, operation: str, now: float) -> int:
        """Schedule a retry and return the operation's number of consecutive failures."""
        failures = self._failures.get(operation, 0)
        self._failures[operation] = failures + 1
        pause = min(self._pause_min_s * 2 ** min(failures, 10), self._pause_max_s)
        self._times[operation] = now + pause
        return failures + 1

    def pause_briefly(self, operation: str, now: float) -> None:
        """Schedule a retry without counting a failure."""
        self._times[operation] = now + self._pause_min_s

    def note_success(self, operation: str) -> None:
        self._failures.pop(operation, None)
        self._times.pop(operation, None)

    def is_failing(self, operation: str) -> bool:
        """Return True if the operation's last attempt has failed."""
        return operation in self._failures

    def is_paused(self, operation: str) -> bool:
        return operation in self._times

    def end_pauses(self, now: float) -> None:
        """Allow retries of the operations whose backoff has expired."""
        self._times = {operation: at for operation, at in self._times.items() if at > now}

    def next_wakeup(self) -> float | None:
        return min(self._times.values(), default=None)
