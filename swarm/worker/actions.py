"""Counts and times what the agent does. `swarm.worker.metrics` publishes the results.

This module doesn't use prometheus-client. Importing it takes 50 ms and several MiB, which a node
without metrics should not spend.
"""

import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager
from typing import Literal

# The upper bounds of the buckets. A route changes in milliseconds, but a pull can take a minute.
BUCKETS_S = (0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0)


class Durations:
    """Records how long one kind of action takes."""

    def __init__(self) -> None:
        self.total_s = 0.0
        # The last count is for actions that took longer than the last bound.
        self.count_by_bucket = [0] * (len(BUCKETS_S) + 1)

    @contextmanager
    def measure(self) -> Generator[None]:
        """Record the duration of a `with` block, even if the block fails."""
        began = time.monotonic()
        try:
            yield
        finally:
            duration_s = time.monotonic() - began
            self.total_s += duration_s
            self.count_by_bucket[bisect_left(BUCKETS_S, duration_s)] += 1


CONTAINER_ACTIONS = {name: Durations() for name in ("pull", "create", "start", "stop", "delete")}
NETWORK_ACTIONS = {name: Durations() for name in ("connect", "disconnect", "update")}
HEALTH_CHECKS = Counter[Literal["passed", "failed"]]()


def count_health_check(exit_code: int) -> None:
    HEALTH_CHECKS["failed" if exit_code else "passed"] += 1
