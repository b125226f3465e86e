"""Attach requests that wait for their task to start."""

from __future__ import annotations

from swarm import api
from swarm.worker.core.effects import Attach, Effect


class Attachments:
    """The attach requests of the current session that wait for their task to start.

    If the session ends first, the manager sends them again.
    """

    def __init__(self) -> None:
        self._waiting: dict[str, tuple[int, api.AttachRequest]] = {}

    def add(self, session: int, request: api.AttachRequest) -> None:
        """Queue an attach request, which may arrive before its task is assigned."""
        self._waiting[request.id] = (session, request)

    def started(self, task_id: str) -> list[Effect]:
        """Return an Attach effect for each request that was waiting for this task."""
        ready = [key for key, (_, request) in self._waiting.items() if request.task_id == task_id]
        return [Attach(*self._waiting.pop(key)) for key in ready]

    def remove(self, attach_id: str) -> None:
        self._waiting.pop(attach_id, None)

    def clear(self) -> None:
        self._waiting.clear()
