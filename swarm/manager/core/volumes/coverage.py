"""Say whether data has a recent backup that we can reach (docs/design/backups.md).

`volume ls`, the drill, the problems, the metrics and the dashboard all show this answer.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from swarm import api
from swarm.manager.core.store import View, is_down
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.anonymous import alias_of, describe_data
from swarm.manager.core.volumes.groups import (
    can_back_up,
    data_of_service,
    find_lead_writer,
    group_of,
)
from swarm.manager.core.volumes.policy import Policy, default_target, is_excluded, policy_of
from swarm.model.services.settings import BACKUP, NO_BACKUP
from swarm.model.stacks.stacks import stack_of
from swarm.model.time.cron import second_time_ns
from swarm.model.transfers import describe_backup
from swarm.model.units import NS_PER_HOUR

# A backup of this age is recent under any schedule. An older one may have missed one time.
_RECENT_NS = 48 * NS_PER_HOUR

# A text for the user, and True if it is only a warning.
_Complaint = tuple[str, bool]


def judge_coverage(view: View, record: api.VolumeRecord, now_ns: int) -> api.Coverage:
    """Return the state of the backups of one volume or folder."""
    spec, status = find_lead_writer(view, record), record.backup
    policy = policy_of_data(view, record, spec)
    # Finding the group is slow, and the schedule matters only for an old backup.
    since_ns = status.last.taken_at_ns or status.planned_at_ns or now_ns
    if policy is not None and policy.schedule and now_ns >= since_ns + _RECENT_NS:
        policy = replace(policy, schedule=_schedule_of_group(view, record) or policy.schedule)
    what = describe_data(view, record.name)
    coverage = _judge_status(view, status, policy, now_ns)
    coverage.name, coverage.alias = record.name, alias_of(view, record.name)
    coverage.node_id = record.node_id
    coverage.hostname = records.node_name(view, record.name, record.node_id)
    if spec is None:
        return coverage
    coverage.service_name, coverage.stack = spec.annotations.name, stack_of(spec.annotations.labels)
    coverage.is_excluded = is_excluded(spec)
    if policy is not None:
        complaints = _list_complaints(view, status, policy, coverage, what, now_ns)
        coverage.problem, coverage.is_warning = next(complaints, ("", False))
    elif status.planned_at_ns and not coverage.is_excluded:
        coverage.problem = (
            f"The {what} is no longer backed up. Bring back its labels or a default target. If "
            f"you want no backups, give {coverage.service_name} the label "
            f"{BACKUP.label}={NO_BACKUP}."
        )
    return coverage


def judge_service_coverage(view: View, service: api.Service, now_ns: int) -> list[api.Coverage]:
    return [judge_coverage(view, row, now_ns) for row in data_of_service(view, service)]


def judge_state_coverage(view: View, now_ns: int) -> api.Coverage:
    """Return the state of the backups of the cluster's own state."""
    policy, target = policy_of(view, api.ServiceSpec()), default_target(view)
    statuses = [row.state_backup for row in ([target] if target else view.rows(api.BackupTarget))]
    status = max(statuses, key=lambda one: one.last.taken_at_ns, default=api.BackupStatus())
    coverage = _judge_status(view, status, policy, now_ns)
    coverage.alias = "the cluster's state"
    if policy is not None:
        complaints = _list_complaints(view, status, policy, coverage, "cluster's state", now_ns)
        coverage.problem, coverage.is_warning = next(complaints, ("", False))
    return coverage


def policy_of_data(
    view: View, record: api.VolumeRecord, lead: api.ServiceSpec | None
) -> Policy | None:
    """Return how the data is backed up, given the result of `find_lead_writer`."""
    return policy_of(view, lead) if lead is not None and can_back_up(view, record) else None


def target_of_last(view: View, status: api.BackupStatus) -> api.BackupTarget | None:
    """Return the target that has the latest backup, or None if there is none or it is gone."""
    if not status.HasField("last") or status.is_missing:
        return None
    target = view.get_by_name(api.BackupTarget, status.target_name)
    if target is None or status.target_id != target.id:
        return None
    return None if target.node_id and view.node(target.node_id) is None else target


def has_backup(view: View, record: api.VolumeRecord) -> bool:
    return target_of_last(view, record.backup) is not None


def is_current(view: View, status: api.BackupStatus) -> bool:
    """Return False if the cluster was restored since. The old one may have made later backups."""
    return status.incarnation == view.incarnation


def _schedule_of_group(view: View, record: api.VolumeRecord) -> str:
    """Return the schedule that starts the data's backups. Another service's label may set it."""
    lead = group_of(view, [record.name], record.node_id).lead
    policy = policy_of(view, lead.spec) if lead is not None else None
    return policy.schedule if policy is not None else ""


def _judge_status(
    view: View, status: api.BackupStatus, policy: Policy | None, now_ns: int
) -> api.Coverage:
    coverage = api.Coverage(planned_target=policy.target_name if policy else "")
    if (target := target_of_last(view, status)) is not None:
        coverage.last.CopyFrom(status.last)
        coverage.last_target = target.name
        is_reachable = not (target.node_id and is_down(view.node(target.node_id)))
        schedule = policy.schedule if policy else ""
        coverage.is_recent = is_reachable and _is_recent(status.last.taken_at_ns, schedule, now_ns)
    return coverage


def _is_recent(taken_at_ns: int, schedule: str, now_ns: int) -> bool:
    if now_ns < taken_at_ns + _RECENT_NS:
        return True
    return bool(schedule) and now_ns < second_time_ns(schedule, "UTC", taken_at_ns)


def _list_complaints(
    view: View,
    status: api.BackupStatus,
    policy: Policy,
    coverage: api.Coverage,
    what: str,
    now_ns: int,
) -> Iterator[_Complaint]:
    """Yield the reasons why data isn't backed up as planned, worst first."""
    name = policy.target_name
    target = view.get_by_name(api.BackupTarget, name)
    if target is None:
        remedy = "Add it with `swarmctl backup-target add`."
        yield f"Nothing is backed up, because the target {name} doesn't exist. {remedy}", True
        return
    if target.node_id and view.node(target.node_id) is None:
        remedy = f"Run `swarmctl backup-target rm {name}`, and add another target."
        yield f"The {what} has no backup, because the node of {name} was removed. {remedy}", False
    has = describe_backup(status if coverage.last_target else api.BackupStatus(), now_ns)
    if status.error:
        yield f"The backup of the {what} failed. {status.error.rstrip('.')}. It has {has}.", False
    if status.damage:
        remedy = "The next backup checks all data in the repository."
        yield f"Backups of the {what} may be lost. {status.damage.rstrip('.')}. {remedy}", False
    if coverage.name and target.node_id == coverage.node_id:
        reason = f"the target {name} is on the same node"
        remedy = f"Run `swarmctl volume move {coverage.alias}`."
        yield f"The {what} can't be backed up, because {reason}. {remedy}", True
    is_scheduled = policy.schedule and status.planned_at_ns and not view.is_test_restore
    since_ns = max(status.planned_at_ns, status.last.taken_at_ns)
    if is_scheduled and not _is_recent(since_ns, policy.schedule, now_ns):
        command = f"volume backup {coverage.alias}" if coverage.name else "cluster backup"
        yield f"The backup of the {what} is overdue. It has {has}. Run `swarmctl {command}`.", True
    if status.warning:
        yield f"The {what} was backed up, with a warning: {status.warning}", True
