"""Turn the cluster's objects into the short rows that the page shows. There is no I/O here.

Times are Unix milliseconds, and 0 means never. static/store.js describes the rows for the page.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

from swarm import api
from swarm.client.operations.history import describe_result, describe_role, find_differences
from swarm.client.operations.plans import VERB_BY_ACTION
from swarm.client.operations.waiting.health import describe_verdict
from swarm.gateways.dashboard.differences import difference_row
from swarm.model.cluster.users import describe_rights, role_name
from swarm.model.docker.certificate_configs import describe_certificate, is_of_certificates
from swarm.model.docker.enum_names import (
    AVAILABILITY,
    NODE_ROLE,
    NODE_STATE,
    PROTOCOL,
    TASK_STATE,
    UPDATE_STATE,
    EnumNames,
)
from swarm.model.docker.image import size_of
from swarm.model.docker.json_values import Json
from swarm.model.images.reference import display_image
from swarm.model.networks.domains import list_urls
from swarm.model.networks.ports import group_ports
from swarm.model.nodes.conditions import conditions_of, describe_condition, is_blocked, list_kinds
from swarm.model.services.autoscaling import describe_autoscaling
from swarm.model.services.containers import is_container
from swarm.model.services.modes import mode_name, replicas_in
from swarm.model.services.schedules import (
    describe_schedule,
    describe_schedule_problem,
    is_idle,
    is_scheduled,
    state_name,
)
from swarm.model.services.updates import (
    awaited_to_complete,
    has_canary,
    summarize_canary,
    writes_data,
)
from swarm.model.stacks.releases import name_commit
from swarm.model.stacks.stacks import SERVICE_LABEL, stack_of, stack_of_annotations, stack_of_name
from swarm.model.text import ellipsis
from swarm.model.time.durations import NS_PER_MS
from swarm.model.volumes import is_named_volume, short_volume_name

# The page has no room for more, and a label can name thousands.
_URLS_MAX = 20
WATCHED_TABLES = (
    api.TABLE_NODE,
    api.TABLE_SERVICE,
    api.TABLE_SERVICE_REVISION,
    api.TABLE_TASK,
    api.TABLE_NETWORK,
    api.TABLE_SECRET,
    api.TABLE_CONFIG,
)
# Thousands of tasks may fail with the same long error, so rows hold only its beginning.
_ERROR_WIDTH_MAX = 300
_LEVEL_OF_VERDICT = {
    api.VERDICT_LEVEL_GOOD: "good",
    api.VERDICT_LEVEL_WEAK: "busy",
    api.VERDICT_LEVEL_BAD: "bad",
}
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
        # Maps a node's id to its row as the store has it.
        self._stored_nodes: dict[str, Json] = {}
        # While no leader can record who is down, only the nodes with these ids are known to be up.
        self._confirmed_ids: frozenset[str] | None = None

    def doubt_nodes(self, confirmed_ids: frozenset[str] | None) -> None:
        """Show all other nodes as unknown, unless they are down. None ends that."""
        if confirmed_ids != self._confirmed_ids:
            self._confirmed_ids = confirmed_ids
            for key, row in list(self._stored_nodes.items()):
                self.put_row("node", key, row)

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
        if table == "node":
            row = self._judge_node(key, row)
        rows = self.tables[table]
        if rows.get(key) == row:
            return
        if row is None:
            del rows[key]
        else:
            rows[key] = row
        self._changes[table][key] = row

    def _judge_node(self, key: str, row: Json | None) -> Json | None:
        if row is None:
            self._stored_nodes.pop(key, None)
            return None
        self._stored_nodes[key] = row
        if self._confirmed_ids is None or key in self._confirmed_ids or row["state"] == "down":
            return row
        return row | {"state": "unknown", "isUnconfirmed": True}

    def pop_changes(self) -> Tables:
        """Return the latest state of each row that changed since the previous call."""
        changes, self._changes = self._changes, defaultdict(dict)
        return changes


def caller_row(user: api.User) -> Json:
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
        "hasAnswered": health.raft.term > 0,
        "commitIndex": health.raft.commit_index,
        "appliedIndex": health.raft.applied_index,
        "silentMs": health.silent_for_ns // NS_PER_MS,
    }


def problem_row(problem: api.Problem) -> Json:
    return {
        "id": problem.id,
        "subjectId": problem.subject_id,
        "causeId": problem.cause_id,
        "taskId": problem.task_id,
        "changedTaskIds": list(problem.changed_task_ids),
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
            "needsRestore": finding.result == api.DRILL_RESULT_NEEDS_RESTORE,
            "failsOver": finding.result == api.DRILL_RESULT_SURVIVES,
            "needsConfirmation": finding.needs_confirmation,
            "isAccepted": finding.accepted,
        }
        for finding in loss.findings
    ]
    return {"nodeId": loss.node_ids[0], "findings": findings}


def user_row(user: api.User) -> Json:
    return {
        "id": user.id,
        "name": user.spec.annotations.name,
        "rights": describe_rights(user.spec),
        "createdAt": user.meta.created_at_ns // NS_PER_MS,
        "tokens": [
            {
                "id": token.id,
                "description": token.description,
                "expiresAt": token.expires_at_ns // NS_PER_MS,
            }
            for token in user.tokens
        ],
    }


def image_row(image: api.Image) -> Json:
    return {
        "id": image.id,
        "names": list(image.names),
        "bytes": size_of(image),
        "addedAt": image.meta.created_at_ns // NS_PER_MS,
        "author": image.who,
        "nodeIds": list(image.keeper_node_ids),
    }


def volume_row(volume: api.Volume) -> Json:
    coverage = volume.coverage
    owning_stack = volume.owner.name if volume.owner.is_stack else ""
    return {
        "id": f"{volume.name}@{volume.node_id}",
        "name": volume.name,
        "shortName": short_volume_name(volume.name),
        "stack": owning_stack or stack_of(volume.labels) or stack_of_name(volume.name),
        "serviceId": volume.labels.get(SERVICE_LABEL, ""),
        "nodeId": volume.node_id,
        "hostname": volume.hostname,
        "bytes": volume.size_bytes if volume.HasField("size_bytes") else None,
        "status": volume.status,
        "isLost": volume.is_lost,
        "datasetId": volume.dataset_id,
        "standby": _standby_row(volume.standby) if volume.HasField("standby") else None,
        "backupAt": coverage.last.taken_at_ns // NS_PER_MS,
        "backupBytes": coverage.last.size_bytes,
        "backupTarget": coverage.last_target,
        "backupProblem": coverage.problem,
        "isBackupWarning": coverage.is_warning,
        "isBackupRecent": coverage.is_recent,
        "isBackupPlanned": bool(coverage.planned_target),
        "isLeftOut": coverage.is_excluded,
    }


def _standby_row(standby: api.StandbyView) -> Json:
    return {
        "hostname": standby.hostname,
        "ageMs": standby.copy_age_ns // NS_PER_MS if standby.HasField("copy_age_ns") else None,
        "mode": standby.mode,
        "problem": standby.problem,
        "isFailingOver": standby.is_failing_over,
        "isMissing": standby.is_missing,
        "needsConfirmation": standby.needs_confirmation,
    }


def coverage_row(coverage: Iterable[api.Coverage], *, has_target: bool) -> Json:
    """Sum up the backups of all data that no label leaves out."""
    data = sorted((one for one in coverage if not one.is_excluded), key=lambda one: not one.name)
    lacking = (short_volume_name(one.name) for one in data if not one.is_recent)
    return {
        "hasData": any(one.name or one.planned_target for one in data),
        "hasTarget": has_target,
        "hasProblem": any(one.problem for one in data),
        "oldestAt": min((one.last.taken_at_ns for one in data), default=0) // NS_PER_MS,
        "lacking": list(dict.fromkeys(name or "the cluster's state" for name in lacking)),
    }


def backup_row(backup: api.VolumeBackup) -> Json:
    return {
        "id": backup.id,
        "takenAt": backup.taken_at_ns // NS_PER_MS,
        "bytes": backup.size_bytes,
        "volumes": list(backup.volumes),
        "release": backup.release,
        "isSnapshot": backup.is_snapshot,
        "beforeRelease": backup.before_release,
    }


def verdict_rows(lines: Sequence[api.VerdictLine]) -> list[Json]:
    return [
        {"level": _LEVEL_OF_VERDICT[line.level], "text": text}
        for line, text in zip(lines, describe_verdict(lines), strict=True)
    ]


def release_row(view: api.ReleaseView) -> Json:
    release = view.release
    changes = [
        {
            "name": change.name,
            "action": VERB_BY_ACTION[change.action],
            "differences": list_differences(change.before, change.after)
            if change.action == api.STACK_ACTION_UPDATED
            else [],
        }
        for change in view.changes
    ]
    return {
        "number": release.number,
        "createdAt": release.meta.created_at_ns // NS_PER_MS,
        "author": release.who,
        "result": describe_result(release),
        "reason": release.result.reason,
        "rollbackTo": release.rollback_to,
        "withData": release.with_data,
        "hasSnapshot": view.has_snapshot,
        "commit": name_commit(release.commit),
        "role": describe_role(view),
        "isServing": view.is_serving,
        "hasLaterChanges": bool(view.unreleased_services),
        "changes": changes,
    }


def list_differences(old: api.ServiceSpec, new: api.ServiceSpec) -> list[Json]:
    return list(map(difference_row, find_differences(old, new)))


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
        "conditions": [describe_condition(node, one) for one in conditions_of(node)],
        "conditionKinds": list_kinds(node),
        "isBlocked": is_blocked(node),
    }


def _service_row(service: api.Service) -> Json:
    return {
        "name": service.name,
        "revision": service.revision,
        "taskRevision": service.task_revision,
        "previousRevision": service.previous_revision,
        "ports": [
            {
                "published": published,
                "target": target,
                "protocol": PROTOCOL.name_of(port.protocol),
                "hostIp": port.host_ip,
                "isHostMode": port.publish_mode == api.PUBLISH_MODE_HOST,
            }
            for port, published, target in group_ports(service.ports)
        ],
        "pending": service.pending.message,
        "pendingAdvice": service.pending.advice,
        "scaledReplicas": service.scaled_replicas,
        "autoscaling": describe_autoscaling(service),
        "isHeld": service.held,
        "isIdle": is_idle(service),
        "schedule": describe_schedule(service),
        "scheduleProblem": describe_schedule_problem(service),
        "job": _job_row(service) if is_scheduled(service) else None,
        "hasCanary": has_canary(service),
        "canary": summarize_canary(service),
        "updateState": UPDATE_STATE.name_of(service.update.state),
        "updateStartedAt": service.update.started_at_ns // NS_PER_MS,
        "updateCompletedAt": service.update.completed_at_ns // NS_PER_MS,
    }


def _job_row(service: api.Service) -> Json:
    schedule = service.schedule
    runs = {run.number: run for run in (service.run, schedule.previous_run, schedule.failed_run)}
    return {
        "expression": schedule.expression,
        "timezone": schedule.timezone,
        "nextAt": 0 if schedule.suspended else schedule.next_ns // NS_PER_MS,
        "runs": [
            {
                "number": run.number,
                "state": state_name(run),
                "startedAt": run.started_at_ns // NS_PER_MS,
                "endedAt": run.ended_at_ns // NS_PER_MS,
                "reason": run.reason,
            }
            for run in runs.values()
            if run.number
        ],
    }


def _revision_row(revision: api.ServiceRevision) -> Json:
    spec, container = revision.spec, revision.spec.task.container
    return {
        "stack": stack_of(spec.annotations.labels),
        "image": display_image(container.image),
        "digest": container.image.partition("@")[2],
        "urls": list_urls(spec)[:_URLS_MAX],
        "awaits": sorted(awaited_to_complete([spec])),
        # The ids of its networks, secrets and configs, and the names of its volumes.
        "uses": [
            *(network.network_id for network in spec.task.networks),
            *(secret.secret_id for secret in container.secrets),
            *(config.config_id for config in container.configs),
            *(mount.source for mount in container.mounts if is_named_volume(mount)),
        ],
        "mode": mode_name(spec),
        "isContainer": is_container(spec),
        "writesData": writes_data(spec),
        "replicas": replicas_in(spec),
        "nanoCpus": spec.task.resources.reservations.nano_cpus,
        "memoryBytes": spec.task.resources.reservations.memory_bytes,
        "monitorMs": spec.update.monitor_ns // NS_PER_MS,
        "createdAt": revision.meta.created_at_ns // NS_PER_MS,
    }


def _task_row(task: api.Task) -> tuple[object, ...]:
    """Return a task's fields without their names, because a cluster has many tasks."""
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
        task.failures,
        task.run,
        task.status.container.health == "unhealthy",
        *(volume.name for volume in task.volumes),
    )


def _network_row(network: api.Network) -> Json:
    spec = network.spec
    options = ("ingress", "attachable", "internal")
    return {
        "name": spec.annotations.name,
        "subnet": network.subnet,
        "options": [name for name in options if getattr(spec, name)],
    }


def _file_row(row: api.Secret | api.Config) -> Json:
    """Return the row of a secret or config. It never has the data."""
    annotations = row.spec.annotations
    is_internal = isinstance(row, api.Config) and is_of_certificates(annotations)
    return {
        "name": annotations.name,
        "stack": stack_of_annotations(annotations),
        "createdAt": row.meta.created_at_ns // NS_PER_MS,
        "author": row.who,
        "isOfCertificates": is_internal,
        "certificate": describe_certificate(annotations) if is_internal else None,
    }


# The keys are the field names of `api.Object`, and serve as the names of the tables.
_ROW_BUILDERS: dict[str, Any] = {
    "node": _node_row,
    "service": _service_row,
    "service_revision": _revision_row,
    "task": _task_row,
    "network": _network_row,
    "secret": _file_row,
    "config": _file_row,
}
