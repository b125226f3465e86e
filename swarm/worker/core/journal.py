"""Group commit for the agent's database.

While one transaction is in flight, new writes collect in the next one.
"""

from __future__ import annotations

from swarm.worker.core.effects import Save
from swarm.worker.core.events import Row


class Journal:
    """A buffer of database writes in which the last value of each row wins.

    A failed transaction is queued again without overwriting newer values.
    """

    def __init__(self) -> None:
        self._pending: dict[tuple[str, str], bytes | None] = {}
        self._waiting: list[str] = []
        self._in_flight: dict[tuple[str, str], bytes | None] | None = None
        self._in_flight_waiting: list[str] = []

    @property
    def is_clean(self) -> bool:
        """True if all writes have reached the disk."""
        return self._in_flight is None and not self._pending

    def is_saved(self, kind: str, key: str) -> bool:
        """Return True if the row's latest write has reached the disk."""
        return (kind, key) not in self._pending and (kind, key) not in (self._in_flight or ())

    def put(self, kind: str, key: str, value: bytes) -> None:
        self._pending[kind, key] = value

    def delete(self, kind: str, key: str) -> None:
        self._pending[kind, key] = None

    def add_waiter(self, task_id: str) -> None:
        """Register a task to be notified once all pending writes have reached the disk."""
        self._waiting.append(task_id)

    def next_save(self) -> Save | None:
        """Return the next transaction, or None if one is in flight or nothing is pending."""
        if self._in_flight is not None or not (self._pending or self._waiting):
            return None
        self._in_flight, self._pending = self._pending, {}
        self._in_flight_waiting, self._waiting = self._waiting, []
        puts = [Row(kind, key, v) for (kind, key), v in self._in_flight.items() if v is not None]
        deletes = [place for place, value in self._in_flight.items() if value is None]
        return Save(puts, deletes)

    def finish_save(self) -> list[str]:
        """Mark the transaction as durable and return the IDs of the tasks that waited for it."""
        waiters, self._in_flight_waiting = self._in_flight_waiting, []
        self._in_flight = None
        return waiters

    def abort_save(self) -> None:
        """Queue the writes of the failed transaction again."""
        assert self._in_flight is not None
        self._pending = self._in_flight | self._pending
        self._waiting = self._in_flight_waiting + self._waiting
        self._in_flight, self._in_flight_waiting = None, []
