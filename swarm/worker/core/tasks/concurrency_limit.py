"""A first-in, first-out limit on how many tasks run an expensive step concurrently."""

from __future__ import annotations


class ConcurrencyLimit:
    def __init__(self, limit: int) -> None:
        if limit < 1:
            raise ValueError(f"a concurrency limit must be at least 1, not {limit}")
        self._limit = limit
        self._inside: set[str] = set()
        self._waiting: dict[str, None] = {}

    def enter(self, task_id: str) -> None:
        if task_id not in self._inside:
            self._waiting[task_id] = None

    def leave(self, task_id: str) -> None:
        """Release the task's permit, or remove the task from the waiting queue."""
        self._inside.discard(task_id)
        self._waiting.pop(task_id, None)

    def admit_next(self) -> str | None:
        """Admit the next waiting task and return its ID, or None if none can be admitted."""
        if not self._waiting or len(self._inside) >= self._limit:
            return None
        task_id = next(iter(self._waiting))
        del self._waiting[task_id]
        self._inside.add(task_id)
        return task_id
