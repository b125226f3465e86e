"""Decide how much space a node's logs may take, and which of their segments must go."""

from __future__ import annotations

import heapq
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Container, Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm.model.services.defaults import LOG_DAYS
from swarm.model.time.durations import NS_PER_HOUR

LOG_AGE_NS = LOG_DAYS * 24 * NS_PER_HOUR
# The default budget is a tenth of the disk up to this size, as for systemd's journal.
_BUDGET_SHARE, _BUDGET_BYTES = 0.1, 4 << 30
# Logs give way to other files if less than this is free. A monitor waits until half as much is.
_FREE_SHARE, _FREE_BYTES = 0.2, 4 << 30
# A full disk is a time when users need their logs, so they keep this much.
_BUDGET_BYTES_MIN = 128 << 20
# A task that is still on the node keeps its newest segment, and one more in case that is short.
_SEGMENTS_OF_PRESENT_TASK = 2


class Segment(NamedTuple):
    number: int
    size_bytes: int
    written_at_ns: int


@dataclass(slots=True)
class TaskLog:
    task_id: str
    service_id: str
    slot: int
    segments: list[Segment] = field(default_factory=list[Segment])  # The oldest comes first.

    @property
    def size_bytes(self) -> int:
        return sum(segment.size_bytes for segment in self.segments)

    @property
    def written_at_ns(self) -> int:
        return self.segments[-1].written_at_ns if self.segments else 0


def choose_budget(setting: int, disk_bytes: int, free_bytes: int, log_bytes: int) -> int:
    """Return the bytes that all logs may take. A `setting` of 0 selects the default."""
    wanted = setting or int(min(_BUDGET_SHARE * disk_bytes, _BUDGET_BYTES))
    room = log_bytes + free_bytes - int(min(_FREE_SHARE * disk_bytes, _FREE_BYTES))
    return min(wanted, max(room, _BUDGET_BYTES_MIN))


def choose_deletions(
    logs: Collection[TaskLog], present_ids: Container[str], budget_bytes: int, now_ns: int
) -> Iterator[tuple[TaskLog, Segment]]:
    """Yield the expired segments, and then those that exceed the budget.

    The service with the most bytes always loses its oldest segment, so a service that stays within
    an equal share of the budget loses none to a noisy one.
    """
    bytes_by_service = Counter[str]()
    logs_by_service = defaultdict[str, list[TaskLog]](list)
    for log in logs:
        bytes_by_service[log.service_id] += log.size_bytes
        logs_by_service[log.service_id].append(log)
    queues = {key: _list_oldest_first(own, present_ids) for key, own in logs_by_service.items()}
    for service_id, queue in queues.items():
        while queue and queue[0][1].written_at_ns < now_ns - LOG_AGE_NS:
            bytes_by_service[service_id] -= queue[0][1].size_bytes
            yield queue.popleft()
    excess = bytes_by_service.total() - budget_bytes
    largest = [(-size, service_id) for service_id, size in bytes_by_service.items()]
    heapq.heapify(largest)
    # If the protected segments of other services cause the excess, a quiet service doesn't pay.
    share = budget_bytes / max(1, len(largest))
    while excess > 0 and largest and -largest[0][0] > share:
        negative_bytes, service_id = heapq.heappop(largest)
        if queue := queues[service_id]:
            size_bytes = queue[0][1].size_bytes
            excess -= size_bytes
            heapq.heappush(largest, (negative_bytes + size_bytes, service_id))
            yield queue.popleft()


def _list_oldest_first(
    logs: Iterable[TaskLog], present_ids: Container[str]
) -> deque[tuple[TaskLog, Segment]]:
    """Merge the logs' deletable segments by age. Each log keeps its order if the clock jumps."""

    def list_deletable(log: TaskLog) -> list[tuple[TaskLog, Segment]]:
        end = -_SEGMENTS_OF_PRESENT_TASK if log.task_id in present_ids else None
        return [(log, segment) for segment in log.segments[:end]]

    return deque(heapq.merge(*map(list_deletable, logs), key=lambda pair: pair[1].written_at_ns))
