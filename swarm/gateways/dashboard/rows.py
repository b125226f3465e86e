"""Turn the cluster's objects into the short rows that the page shows. There is no I/O here.

Times are Unix milliseconds, and 0 means never. static/store.js describes the rows for the page.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from swarm import api
from swarm.model.autoscaling import describe_autoscaling
from swarm.model.conditions import conditions_of, describe_condition, is_blocked
from swarm.model.containers import is_container
from swarm.model.docker.enum_names import (
    AVAILABILITY,
    NODE_ROLE,
    NODE_STATE,
    PROTOCOL,
    TASK_STATE,
    UPDATE_STATE,
    EnumNames,
)
from swarm.model.docker.json_values import Json
from swarm.model.ports import group_ports
from swarm.model.restart import streak_of
from swarm.model.schedules import describe_schedule, describe_schedule_problem, is_idle
from swarm.model.stacks import stack_of
from swarm.model.units import NS_PER_MS, ellipsis
from swarm.model.updates import describe_canary, writes_data
from swarm.model.users import role_name

WATCHED_TABLES = (api.TABLE_NODE, api.TABLE_SERVICE, api.TABLE_SERVICE_REVISION, api.TABLE_TASK)
# Thousands of tasks may fail with the same long error, so rows hold only its beginning.
_ERROR_WIDTH_MAX = 300
_RAFT_ROLE = EnumNames(api.RaftRole, separator="_")

# Maps a table's name to its rows by id. In a list of changes, None stands for a deleted row.
Tables = dict[str, dict[str, Any]]


class Mirror:
    """A copy of the cluster as rows, which remembers the rows that changed."""

    def __init__(self) -> None:
        self.tables: Tables = defaultdict(dict)
        self._changes: Tables = defaultdict(dict)
        # A new watch first lists all objects. These rows, as table and id, haven't been listed yet.
        self._unlisted: set[tuple[str, str]] = set()

    def begin_listing(self) -> None:
        """Prepare for a new watch. Rows that its first listing lacks will be deleted."""
        self._unlisted = {(table, key) for table in _ROW_BUILDERS for key in self.tables[table]}

    def apply_watch(self, response: api.WatchResponse) -> None:
        for event in response.events:
            table = event.object.WhichOneof("kind") or ""
            stored = getattr(event.object, table)
            self._unlisted.discard((table, stored.id))
            self.put_row(table, stored.id, None if event.deleted else _ROW_BUILDERS[table](stored))
        if response.current:
            while self._unlisted:
                self.put_row(*self._unlisted.pop(), None)

    def put_row(self, table: str, key: str, row: Any) -> None:
        """Store a row, or delete it if `row` is None."""
        rows = self.tables[table]
        if rows.get(key) == row:
            return
        if row is None:
            del rows[key]
        else:
            rows[key] = row
        self._changes[table][key] = row

    def pop_changes(self) -> Tables:
        """Return the latest state of each row that changed since the previous call."""
        changes, self._changes = self._changes, defaultdict(dict)
        return changes


def user_row(user: api.User) -> Json:
    """Return the rights from which the page chooses its buttons."""
    return {
        "name": user.spec.annotations.name,
        "role": role_name(user.spec.role),
        "stacks": list(user.spec.stacks),
        "hasAudit": bool(user.id) or user.spec.role == api.USER_ROLE_ADMIN,
    }


def manager_row(health: api.ManagerHealth) -> Json:
    return {
        "id": health.node_id,
        "name": health.hostname or health.node_id,
        "isVoter": health.voter,
        "isReachable": health.reachable,
        "role": _RAFT_ROLE.name_of(health.raft.role),
        "term": health.raft.term,
        "commitIndex": health.raft.commit_index,
        "appliedIndex": health.raft.applied_index,
        "logBytes": health.raft.log_bytes,
        "silentMs": health.silent_for_ns // NS_PER_MS,
    }


def problem_row(problem: api.Problem) -> Json:
    return {
        "id": problem.id,
        "subjectId": problem.subject_id,
        "text": problem.text,
        "isWarning": problem.is_warning,
    }


def drill_row(drill: api.DrillResponse) -> Json:
    return {
        "startedAt": drill.started_at_ns // NS_PER_MS,
        "lossesPlanned": drill.losses_planned,
        "losses": list(map(loss_row, drill.losses)),
    }


def loss_row(loss: api.Loss) -> Json:
    """Return the row for the loss of a single node."""
    findings = [
        {
            "serviceId": finding.service_id,
            "text": finding.problem if finding.accepted else f"{finding.problem} {finding.remedy}",
            "staysDown": finding.result == api.DRILL_RESULT_STAYS_DOWN,
            "isAccepted": finding.accepted,
        }
        for finding in loss.findings
    ]
    return {"nodeId": loss.node_ids[0], "findings": findings}


def _node_row(node: api.Node) -> Json:
    return {
        "name": node.description.hostname or node.id,
        "role": NODE_ROLE.name_of(node.role),
        "state": NODE_STATE.name_of(node.status.state),
        "availability": AVAILABILITY.name_of(node.spec.availability),
        "address": node.status.address,
        "runtime": node.description.engine.runtime,
        "nanoCpus": node.description.resources.nano_cpus,
        "memoryBytes": node.description.resources.memory_bytes,
        "labels": dict(node.spec.annotations.labels),
        "changedAt": node.status.changed_at_ns // NS_PER_MS,
        "quarantine": node.quarantine.reason,
        "conditions": list(map(describe_condition, conditions_of(node))),
        "isBlocked": is_blocked(node),
    }


def _service_row(service: api.Service) -> Json:
    return {
        "name": service.name,
        "revision": service.revision,
        "taskRevision": service.task_revision,
        "previousRevision": service.previous_revision,
        "ports": [
            f"{published}:{target}/{PROTOCOL.name_of(port.protocol)}"
            for port, published, target in group_ports(service.ports)
        ],
        "pending": service.pending.message,
        "scaledReplicas": service.scaled_replicas,
        "autoscaling": describe_autoscaling(service),
        "needsMoreReplicas": service.needs_more_replicas,
        "isHeld": service.held,
        "isIdle": is_idle(service),
        "schedule": describe_schedule(service),
        "scheduleProblem": describe_schedule_problem(service),
        "quarantine": service.quarantine.reason,
        "canary": describe_canary(service),
        "updateState": UPDATE_STATE.name_of(service.update.state),
        "updateStartedAt": service.update.started_at_ns // NS_PER_MS,
        "updateCompletedAt": service.update.completed_at_ns // NS_PER_MS,
    }


def _revision_row(revision: api.ServiceRevision) -> Json:
    spec = revision.spec
    return {
        "stack": stack_of(spec.annotations.labels),
        "image": spec.task.container.image.partition("@")[0],
        "mode": (spec.WhichOneof("mode") or "").removesuffix("_service").replace("_", " "),
        "isContainer": is_container(spec),
        "writesData": writes_data(spec),
        "replicas": spec.replicated.replicas or spec.replicated_job.total_completions,
        "nanoCpus": spec.task.resources.reservations.nano_cpus,
        "memoryBytes": spec.task.resources.reservations.memory_bytes,
        "monitorMs": spec.update.monitor_ns // NS_PER_MS,
        "createdAt": revision.meta.created_at_ns // NS_PER_MS,
    }


def _task_row(task: api.Task) -> tuple[object, ...]:
    """Return a task's fields without their names, because a cluster has many tasks."""
    streak = streak_of(task, task.meta.updated_at_ns)
    return (
        task.service_id,
        task.slot,
        task.node_id,
        task.revision,
        TASK_STATE.name_of(task.status.state),
        TASK_STATE.name_of(task.desired_state),
        task.meta.created_at_ns // NS_PER_MS,
        task.running_at_ns // NS_PER_MS,
        task.status.timestamp_ns // NS_PER_MS,
        ellipsis(task.status.err, _ERROR_WIDTH_MAX) if task.status.err else "",
        streak.failures,
        streak.since_ns // NS_PER_MS,
    )


# The keys are the field names of `api.Object`, and serve as the names of the tables.
_ROW_BUILDERS: dict[str, Any] = {
    "node": _node_row,
    "service": _service_row,
    "service_revision": _revision_row,
    "task": _task_row,
}
