"""Bugs in what an agent starts, and in what becomes of the statuses that it reports."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from swarm import api
from swarm.manager.core.dispatcher.reports import Reported, Reports, supersedes
from swarm.manager.core.dispatcher.sessions import Sessions
from swarm.manager.core.store import View
from swarm.simulation.mutants.patches import Maker, Patch, everywhere
from swarm.worker.core.outbox import Outbox
from swarm.worker.core.state_machine import AgentCore
from swarm.worker.core.task import Phase, TaskStateMachine
from swarm.worker.runtime.port import ContainerState, Found

# pyright: reportPrivateUsage=false
# ruff: noqa: SLF001


def _missing_started_again() -> list[Patch]:
    """A task that was never seen running is started again if its container is gone."""
    missing = TaskStateMachine._missing

    def again(self: TaskStateMachine, now_ns: int) -> None:
        if self.status.state < api.TASK_STATE_RUNNING:
            self.phase = Phase.NEW
        else:
            missing(self, now_ns)

    return [(TaskStateMachine, "_missing", again)]


def _start_not_saved() -> list[Patch]:
    """The database is not told that a task is about to start: the moment seemed too short."""
    row = TaskStateMachine.row

    def without(self: TaskStateMachine) -> bytes:
        if self.status.state != api.TASK_STATE_STARTING:
            return row(self)
        task = api.Task()
        task.CopyFrom(self.task)
        task.status.state = api.TASK_STATE_READY
        return task.SerializeToString()

    return [(TaskStateMachine, "row", without)]


def _ended_taken_for_created() -> list[Patch]:
    """After a restart, a container that ended before its task was seen running counts as new."""
    compared = TaskStateMachine._compared

    def again(self: TaskStateMachine, found: Found | None, now_ns: int) -> None:
        is_new = self.phase is Phase.UNKNOWN and self.status.state < api.TASK_STATE_RUNNING
        if found is not None and found.state is ContainerState.EXITED and is_new:
            self.phase = Phase.CREATED
        else:
            compared(self, found, now_ns)

    return [(TaskStateMachine, "_compared", again)]


def _assigned_anew() -> list[Patch]:
    """A task that comes again with complete assignments begins its life again, if the manager does
    not know yet that it has ended."""
    take = AgentCore._take_task

    def anew(self: AgentCore, task: api.Task, now: float, now_ns: int, *, complete: bool) -> None:
        life = self._tasks.get(task.id)
        if (
            life is not None
            and complete
            and life.phase is Phase.ENDED
            and api.TASK_STATE_ASSIGNED <= task.status.state <= api.TASK_STATE_RUNNING
        ):
            del self._tasks[task.id]
        take(self, task, now, now_ns, complete=complete)

    return [(AgentCore, "_take_task", anew)]


def _acknowledged_on_receipt() -> list[Patch]:
    """A status is acknowledged as soon as a manager has it."""
    take = Reports.ingest_statuses

    def at_once(self: Reports, updates: Iterable[api.TaskStatusUpdate], view: View) -> Reported:
        reported = take(self, updates, view)
        self.acks.extend(reported.relay)
        return reported

    return [(Reports, "ingest_statuses", at_once)]


def _acknowledged_on_change() -> list[Patch]:
    """Any change of a task acknowledges what its agent said last."""

    def task_changed(self: Reports, task_id: str, task: api.Task | None) -> bool:
        del task
        update = self.waiting.pop(task_id, None)
        if update is not None:
            self.acks.append(update)
        return update is not None

    return [(Reports, "task_changed", task_changed)]


def _acknowledged_by_state() -> list[Patch]:
    """A status counts as stored if the state is, whatever else it says."""

    def by_state(task: api.Task, status: api.TaskStatus) -> bool:
        return task.status.state >= status.state

    return everywhere(supersedes, by_state)


def _acknowledged_when_relayed() -> list[Patch]:
    """What was relayed to the leader counts as stored when the session is flushed next."""
    flush = Sessions._flush_session

    def early(self: Any, session: Any, view: View, now: float, out: Any) -> int:
        session.reports.acks.extend(session.reports.waiting.values())
        session.reports.waiting.clear()
        return flush(self, session, view, now, out)

    return [(Sessions, "_flush_session", early)]


def _any_acknowledgement_counts() -> list[Patch]:
    """An agent takes the acknowledgement of an earlier status for that of the newest."""

    def acknowledge(self: Outbox, updates: Iterable[api.TaskStatusUpdate]) -> None:
        for update in updates:
            self.discard(update.task_id)

    return [(Outbox, "acknowledge", acknowledge)]


MAKERS: dict[str, Maker] = {
    "acknowledged-by-state": _acknowledged_by_state,
    "acknowledged-on-change": _acknowledged_on_change,
    "acknowledged-on-receipt": _acknowledged_on_receipt,
    "acknowledged-when-relayed": _acknowledged_when_relayed,
    "any-acknowledgement-counts": _any_acknowledgement_counts,
    "assigned-anew": _assigned_anew,
    "ended-taken-for-created": _ended_taken_for_created,
    "missing-started-again": _missing_started_again,
    "start-not-saved": _start_not_saved,
}
