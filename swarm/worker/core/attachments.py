"""Who asked to be attached to a task that has yet to start. Once attached, it is the shell's."""

from __future__ import annotations

from swarm import api
from swarm.worker.core.effects import Attach, Effect


class Attachments:
    """Of the session of now: its manager asks again where the session ends before that."""

    def __init__(self) -> None:
        self._waiting: dict[str, tuple[int, api.AttachRequest]] = {}

    def add(self, session: int, request: api.AttachRequest) -> None:
        """Its task may be assigned later than it is asked for."""
        self._waiting[request.id] = (session, request)

    def started(self, task_id: str) -> list[Effect]:
        """The task has started, or has been: whoever waits for it is attached."""
        ready = [key for key, (_, request) in self._waiting.items() if request.task_id == task_id]
        return [Attach(*self._waiting.pop(key)) for key in ready]

    def remove(self, attach_id: str) -> None:
        """Nobody waits for it any more."""
        self._waiting.pop(attach_id, None)

    def clear(self) -> None:
        """The session is over."""
        self._waiting.clear()
