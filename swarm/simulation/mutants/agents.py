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
from swarm.worker.core.outbox import Outbox
from swarm.worker.core.state_machine import AgentCore
from swarm.worker.core.task import Phase, TaskStateMachine
from swarm.worker.runtime.port import ContainerState, Found


@mutant(TaskStateMachine._missing)
def missing_started_again(real: Real, self: TaskStateMachine, now_ns: int) -> None:
    """Restart a task whose container has disappeared, if the task was never seen running."""
    if self.status.state < api.TASK_STATE_RUNNING:
        self.phase = Phase.NEW
    else:
        real(self, now_ns)


@mutant(TaskStateMachine.row)
def start_not_saved(real: Real, self: TaskStateMachine) -> bytes:
    """Skip recording in the agent's database that a task is about to start."""
    if self.status.state != api.TASK_STATE_STARTING:
        return real(self)
    task = deepcopy(self.task)
    task.status.state = api.TASK_STATE_READY
    return task.SerializeToString()


@mutant(TaskStateMachine._compared)
def ended_taken_for_created(
    real: Real, self: TaskStateMachine, found: Found | None, now_ns: int
) -> None:
    """After an agent restart, mistake an exited container for one that was never started."""
    is_new = self.phase is Phase.UNKNOWN and self.status.state < api.TASK_STATE_RUNNING
    if found is not None and found.state is ContainerState.EXITED and is_new:
        self.phase = Phase.CREATED
    else:
        real(self, found, now_ns)


@mutant(AgentCore._take_task)
def assigned_anew(
    real: Real, self: AgentCore, task: api.Task, now: float, now_ns: int, *, complete: bool
) -> None:
    """Run a finished task again when the manager resends it in a full set of assignments."""
    life = self._tasks.get(task.id)
    if (
        life is not None
        and complete
        and life.phase is Phase.ENDED
        and api.TASK_STATE_ASSIGNED <= task.status.state <= api.TASK_STATE_RUNNING
    ):
        del self._tasks[task.id]
    real(self, task, now, now_ns, complete=complete)


@mutant(Reports.ingest_statuses)
def acknowledged_on_receipt(
    real: Real, self: Reports, updates: Iterable[api.TaskStatusUpdate], view: View, **options: bool
) -> list[api.TaskStatusUpdate]:
    """Acknowledge a task status as soon as a manager receives it, before it is committed."""
    reported = real(self, updates, view, **options)
    self.acks.extend(reported)
    return reported


@mutant(Reports.task_changed)
def acknowledged_on_change(real: Real, self: Reports, task_id: str, task: api.Task | None) -> bool:
    """Acknowledge the agent's latest status whenever the task changes for any reason."""
    update = self.waiting.pop(task_id, None)
    if update is not None:
        self.acks.append(update)
    return update is not None


@mutant(supersedes)
def acknowledged_by_state(real: Real, task: api.Task, status: api.TaskStatus) -> bool:
    """Treat a status as stored if its state is stored, ignoring its other fields."""
    return task.status.state >= status.state


@mutant(Sessions._flush_session)
def acknowledged_when_relayed(
    real: Real, self: Sessions, session: Any, view: View, now: float, out: Any
) -> int:
    """Acknowledge statuses that were relayed to the leader without waiting for the commit."""
    session.reports.acks.extend(session.reports.waiting.values())
    session.reports.waiting.clear()
    return real(self, session, view, now, out)


@mutant(Outbox.acknowledge)
def any_acknowledgement_counts(
    real: Real, self: Outbox, updates: Iterable[api.TaskStatusUpdate]
) -> None:
    """Let the acknowledgement of an old status remove a newer one from the agent's outbox."""
    for update in updates:
        self.discard(update.task_id)
