"""Planted bugs in how agents start tasks and how task statuses are acknowledged."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Iterable
from copy import deepcopy
from typing import Any

from swarm import api
from swarm.manager.core.dispatcher.reports import Reports, supersedes
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.store import View
from swarm.simulation.patching import Real, mutant
from swarm.worker.core import events
from swarm.worker.core.journal import Journal
from swarm.worker.core.outbox import Outbox
from swarm.worker.core.state_machine import AgentCore
from swarm.worker.core.task import Phase, TaskStateMachine
from swarm.worker.runtime.port import ContainerState, Found, HealthStatus


@mutant(TaskStateMachine._missing)
def missing_started_again(real: Real, self: TaskStateMachine, now_ns: int) -> None:
    """Plant a bug that starts a task twice if its container disappears during startup."""
    if self.status.state < api.TASK_STATE_RUNNING:
        self.phase = Phase.NEW
    else:
        real(self, now_ns)


@mutant(TaskStateMachine.row)
def start_not_saved(real: Real, self: TaskStateMachine) -> bytes:
    """Plant a bug in which the agent starts a task without first recording that on disk."""
    if self.status.state != api.TASK_STATE_STARTING:
        return real(self)
    task = deepcopy(self.task)
    task.status.state = api.TASK_STATE_READY
    return task.SerializeToString()


@mutant(TaskStateMachine._compared)
def ended_taken_for_created(
    real: Real, self: TaskStateMachine, found: Found | None, interruption: str, now_ns: int
) -> None:
    """Plant a bug in which a restarted agent treats an exited container as never started."""
    is_new = self.phase is Phase.UNKNOWN and self.status.state < api.TASK_STATE_RUNNING
    if found is not None and found.state is ContainerState.EXITED and is_new:
        self.phase = Phase.CREATED
    else:
        real(self, found, interruption, now_ns)


@mutant(AgentCore._take_task)
def assigned_anew(
    real: Real, self: AgentCore, task: api.Task, now: float, now_ns: int, **how: bool
) -> None:
    """Plant a bug that runs a finished task again when a manager resends it."""
    life = self._tasks.get(task.id)
    if (
        life is not None
        and how["complete"]
        and life.phase is Phase.ENDED
        and api.TASK_STATE_ASSIGNED <= task.status.state <= api.TASK_STATE_RUNNING
    ):
        del self._tasks[task.id]
    real(self, task, now, now_ns, **how)


@mutant(Reports.ingest_statuses)
def acknowledged_on_receipt(
    real: Real, self: Reports, updates: Iterable[api.TaskStatusUpdate], view: View
) -> list[api.TaskStatusUpdate]:
    """Plant a bug that acknowledges a task status before it is committed."""
    reported = real(self, updates, view)
    self.acks.extend(reported)
    return reported


@mutant(Reports.task_changed)
def acknowledged_on_change(real: Real, self: Reports, task_id: str, task: api.Task | None) -> bool:
    """Plant a bug that acknowledges an uncommitted status whenever its task changes."""
    update = self.waiting.pop(task_id, None)
    if update is not None:
        self.acks.append(update)
    return update is not None


@mutant(supersedes)
def acknowledged_by_state(real: Real, task: api.Task, status: api.TaskStatus) -> bool:
    """Plant a bug that compares only `state` to decide if a task status is committed."""
    return task.status.state >= status.state


@mutant(Sessions._flush_session)
def acknowledged_when_relayed(
    real: Real, self: Sessions, session: Any, view: View, now: float, out: Any
) -> int:
    """Plant a bug that acknowledges task statuses as soon as they are forwarded to the leader."""
    session.reports.acks.extend(session.reports.waiting.values())
    session.reports.waiting.clear()
    return real(self, session, view, now, out)


@mutant(Outbox.acknowledge)
def any_acknowledgement_counts(
    real: Real, self: Outbox, updates: Iterable[api.TaskStatusUpdate]
) -> None:
    """Plant a bug in which the agent drops a new task status when an older one is acknowledged."""
    for update in updates:
        self.discard(update.task_id)


@mutant(TaskStateMachine._health_reported)
def health_reported_once(real: Real, self: TaskStateMachine, status: HealthStatus) -> None:
    """Plant a bug in which managers never learn that a running task's health has changed."""
    if self.status.state != api.TASK_STATE_RUNNING:
        real(self, status)


@mutant(Journal.abort_save)
def failed_save_forgotten(real: Real, self: Journal, ticket: int) -> bool:
    """Plant a bug that forgets the tasks that wait for a failed write to the agent's database."""
    self._in_flight_waiting.clear()
    return real(self, ticket)


@mutant(TaskStateMachine._apply_event)
def failed_stop_forgotten(real: Real, self: TaskStateMachine, event: object, *rest: Any) -> None:
    """Plant a bug in which the agent doesn't try again if the runtime fails to stop a container."""
    if not isinstance(event, events.StopFailed):
        real(self, event, *rest)
