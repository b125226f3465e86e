"""Add a task to the load balancer's rotation, and drain the task before it stops.

A stopping task keeps accepting connections briefly, because other nodes still route to it. Then its
listeners close and the router refuses new connections to it. Requests in flight get time to finish
before the task is stopped. Any remaining connections are closed after it exits.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum

from swarm import api
from swarm.worker.core.effects import ClosePorts, OpenPorts, TaskPort
from swarm.worker.core.tasks.task_messages import DrainTask


class _State(Enum):
    CLOSED = "closed"
    OPENING = "opening"
    OPEN = "open"
    CLOSING = "closing"
    QUIET = "quiet"  # The listeners are closed, but idle connections may remain.
    CUTTING = "cutting"


class BackendState:
    """Tracks whether the load balancer sends connections to one task.

    A stopping task accepts connections for another `announce_s` seconds, while other nodes learn
    that it is stopping.
    """

    def __init__(self, task_id: str, announce_s: float) -> None:
        self.endpoints: Sequence[api.PortEndpoint] = ()
        self._task_id = task_id
        self._announce_s = announce_s
        self._state = _State.CLOSED
        self._router_state = _State.CLOSED
        self._close_at: float | None = None

    @property
    def is_opening(self) -> bool:
        return self._state is _State.OPENING

    @property
    def is_closed(self) -> bool:
        """True if the task has neither listeners nor connections."""
        return self._state is _State.CLOSED

    @property
    def has_left(self) -> bool:
        """True if the task gets no new connections and draining has finished."""
        return {self._state, self._router_state} <= {_State.QUIET, _State.CLOSED}

    def next_wakeup(self) -> float | None:
        return self._close_at

    def enter(self, ports: Sequence[TaskPort]) -> list[OpenPorts]:
        if self._state is not _State.CLOSED or not ports:
            return []
        self._state = _State.OPENING
        return [OpenPorts(self._task_id, ports)]

    def enter_router(self) -> None:
        """Record that the task receives traffic through the router and so needs draining."""
        if self._router_state is _State.CLOSED:
            self._router_state = _State.OPEN

    def on_opened(self, endpoints: Sequence[api.PortEndpoint]) -> bool:
        """Mark the task's listeners as open, or return False if they weren't being opened."""
        if self._state is not _State.OPENING:
            return False
        self._state = _State.OPEN
        self.endpoints = endpoints
        return True

    def open_failed(self) -> None:
        if self._state is _State.OPENING:
            self._state = _State.CLOSED

    def leave(self, now: float, drain_s: float) -> list[ClosePorts | DrainTask]:
        """Take the next step in draining the task.

        Call this until `has_left` is True. If `drain_s` is 0, the listeners close immediately.
        """
        if _State.OPEN not in (self._state, self._router_state):
            return []
        if self._close_at is None and drain_s > 0:
            self._close_at = now + self._announce_s
        if self._close_at is not None and now < self._close_at:
            return []
        self._close_at = None
        outputs: list[ClosePorts | DrainTask] = []
        if self._state is _State.OPEN:
            self._state = _State.CLOSING
            outputs.append(ClosePorts(self._task_id, drain_s, cut=False))
        if self._router_state is _State.OPEN:
            self._router_state = _State.CLOSING
            outputs.append(DrainTask(drain_s))
        return outputs

    def cut_connections(self, drain_s: float) -> list[ClosePorts]:
        """Close the connections of a task that has exited. Call this until `is_closed`."""
        self._close_at = None
        if self._state not in (_State.OPEN, _State.QUIET):
            return []
        self._state = _State.CUTTING
        return [ClosePorts(self._task_id, drain_s, cut=True)]

    def on_quiet(self) -> None:
        self._router_state = _State.QUIET

    def on_drained(self) -> None:
        if self._state is _State.CLOSING:
            self._state = _State.QUIET
        elif self._state is _State.CUTTING:
            self._state = _State.CLOSED
