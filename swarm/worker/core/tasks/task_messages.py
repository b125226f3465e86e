"""The messages between a task's state machine and the agent that drives it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from swarm import api
from swarm.worker.core.events import TaskEvent
from swarm.worker.runtime.driver import Found, TaskNetwork

LimitName = Literal["prepare", "start", "remove"]


@dataclass(frozen=True, slots=True)
class Assigned:
    """A manager has sent the latest version of the task."""

    task: api.Task


@dataclass(frozen=True, slots=True)
class Withdrawn:
    """The task is no longer assigned to this node, so its container must be removed."""


@dataclass(frozen=True, slots=True)
class Discard:
    """The task stays in the history, but its container is removed to free disk space."""


@dataclass(frozen=True, slots=True)
class Compared:
    """The result of looking up the task's container. `found` is None if it doesn't exist.

    If the container doesn't run, it may have ended with its machine. `interruption` then says how.
    """

    found: Found | None
    interruption: str = ""


@dataclass(frozen=True, slots=True)
class Interrupted:
    """The task must stop for this reason, although no manager has asked for that."""

    reason: str


@dataclass(frozen=True, slots=True)
class Connected:
    """Networking is ready for the task, so its container can be attached to `networks`."""

    task_id: str
    networks: tuple[TaskNetwork, ...]
    # The interfaces for `Task.connections`, which the container gets once it runs.
    connections: tuple[TaskNetwork, ...] = ()


@dataclass(frozen=True, slots=True)
class Admitted:
    """The concurrency limit now allows the task's container to be created, started or removed."""


@dataclass(frozen=True, slots=True)
class TaskSaved:
    """The task's state has been saved in the agent's database."""


@dataclass(frozen=True, slots=True)
class Due:
    """The task's timer has fired, or the generations that it may use have changed."""


TaskInput = (
    Assigned
    | Withdrawn
    | Discard
    | Compared
    | Interrupted
    | Connected
    | Admitted
    | TaskSaved
    | Due
    | TaskEvent
)


@dataclass(frozen=True, slots=True)
class AcquireLimit:
    limit: LimitName


@dataclass(frozen=True, slots=True)
class ReleaseLimit:
    limit: LimitName


@dataclass(frozen=True, slots=True)
class SaveTask:
    """Save the task in the agent's database. With `wait`, send TaskSaved once it is on disk."""

    wait: bool = False


@dataclass(frozen=True, slots=True)
class ReportStatus:
    """Report the task's new status to the managers."""


@dataclass(frozen=True, slots=True)
class DrainTask:
    """Stop routing new connections to the task, and send TaskQuiet once it is idle."""

    timeout_s: float


@dataclass(frozen=True, slots=True)
class ForgetTask:
    """Delete the task from the agent's database, because its container is gone."""


AgentRequest = AcquireLimit | ReleaseLimit | SaveTask | ReportStatus | DrainTask | ForgetTask
