"""Planted bugs in how agents start tasks and how task statuses are acknowledged."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from copy import deepcopy
from typing import Any

from simulator.patching import Real, mutant
from swarm import api
from swarm.manager.core.dispatcher.reports import Reports
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.store import View
from swarm.worker.core.state_machine import AgentCore
from swarm.worker.core.tasks.task import Phase, TaskStateMachine


@mutant(TaskStateMachine.row)
def start_not_saved(real: Real, self: TaskStateMachine) -> bytes:
    """Plant a bug in which the agent starts a task without first recording that on disk."""
    if self.status.state != api.TASK_STATE_STARTING:
        return real(self)
    task = deepcopy(self.task)
    task.status.state = api.TASK_STATE_READY
    return task.SerializeToString()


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


@mutant(Reports.task_changed)
def acknowledged_on_change(real: Real, self: Reports, task_id: str, task: api.Task | None) -> bool:
    """Plant a bug that acknowledges an uncommitted status whenever its task changes."""
    update = self.waiting.pop(task_id, None)
    if update is not None:
        self.acks.append(update)
    return update is not None


@mutant(Sessions._flush_session)
def acknowledged_when_relayed(
    real: Real, self: Sessions, session: Any, view: View, now: float, out: Any
) -> int:
    """Plant a bug that acknowledges task statuses as soon as they are forwarded to the leader."""
    session.reports.acks.extend(session.reports.waiting.values())
    session.reports.waiting.clear()
    return real(self, session, view, now, out)


@mutant(Sessions.is_displaced)
def former_machine_let_in(_real: Real, *_arguments: Any) -> bool:
    """Plant a bug in which each machine that has a node's key counts as that node."""
    return False
