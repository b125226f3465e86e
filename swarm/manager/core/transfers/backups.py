"""Start the backups that are due, and build the rows of backups."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_phase
from swarm.manager.core.transfers.concurrency_limits import waits_for
from swarm.manager.core.transfers.outcomes import list_status_rows, status_in
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.coverage import is_current, policy_of_data
from swarm.manager.core.volumes.groups import Group, find_lead_writer, group_of, groups_of_stack
from swarm.manager.core.volumes.locks import find_transfers, transfers_of
from swarm.manager.core.volumes.policy import default_target, is_excluded, policy_of, target_name_of
from swarm.model.limits import SET_PARTS_MAX
from swarm.model.messages import copy_with
from swarm.model.stacks.stacks import stack_of
from swarm.model.time.cron import next_time_ns, second_time_ns
from swarm.model.transfers import STATE_REPOSITORY, has_ended, is_backup
from swarm.model.units import NS_PER_HOUR, NS_PER_SECOND

# A failed backup may have paused its tasks, so it isn't repeated more often than this. A stack's
# backup also waits this long for a volume that is busy.
RETRY_NS = NS_PER_HOUR
# The state's backup waits this long for those of the volumes.
_STATE_TIMEOUT_NS = 3 * NS_PER_HOUR
# All waiting transfers are examined whenever one ends. So further backups wait without a row.
_WAITING_MAX = 10
_DEFER_NS = 10 * NS_PER_SECOND
# If an attempt is further in the future than this, a leader's clock was wrong.
_CLOCK_AHEAD_MAX_NS = 24 * NS_PER_HOUR

# Maps a stack to its groups and their schedules. One pass works them out only once.
GroupsByStack = dict[str, list[tuple[Group, str]]]


def start_if_due(ctx: PassContext, record_id: str, groups_by_stack: GroupsByStack) -> int | None:
    """Start a backup of the volume's group or stack if its time has come, or return that time."""
    view, now_ns = ctx.draft, ctx.now_ns
    record = view.get(api.VolumeRecord, record_id)
    if record is None or view.has_changed(record) or not _follows_plan(ctx, record):
        return None
    group = group_of(view, [record.name], record.node_id)
    schedule = _schedule_of(view, group)
    due_ns = _due_at_ns(record.backup, schedule, now_ns)
    if due_ns is None or due_ns > now_ns:
        # The schedule may be that of a reader, and its changes don't mark the record.
        is_shared = len(group.service_names) > 1
        return min(due_ns or now_ns + RETRY_NS, now_ns + RETRY_NS) if is_shared else due_ns
    if _is_busy(ctx, group):
        return None
    if _must_defer(view, [new_backup(view, record_id, group, _target_of(view, group))]):
        return now_ns + _DEFER_NS
    stack = stack_of(group.lead.spec.annotations.labels) if group.lead else ""
    if stack not in groups_by_stack:
        groups_by_stack[stack] = _find_scheduled_groups(view, stack)
    scheduled = groups_by_stack[stack]
    parts = [part for part, _ in scheduled]
    if _next_time_ns(record.backup, schedule, now_ns) > now_ns:
        # This is a retry, which pauses no tasks whose backup has succeeded.
        are_due = all(status.error for part in parts for status in _statuses_of(view, part))
    else:
        are_due = all(_may_join(view, part, own, schedule, now_ns) for part, own in scheduled)
    if not (are_due and group in parts):
        parts = []
    if any(_is_busy(ctx, part) for part in parts):
        if now_ns < due_ns + RETRY_NS:
            return now_ns + _DEFER_NS
        parts = []
    # If a target is missing or a node is down, the transfer fails and so reports it.
    rows = [new_backup(view, ctx.ids.new(), one, _target_of(view, one)) for one in parts or [group]]
    if _must_defer(view, rows):
        return now_ns + _DEFER_NS
    with view.group(("transfer", rows[0].id)):
        for row in as_stack_backup(view, stack, rows) if parts else rows:
            view.create(row)
    return None


def _follows_plan(ctx: PassContext, record: api.VolumeRecord) -> bool:
    """Return True if the data is to be backed up. If that is news, record it and return False."""
    view, spec = ctx.draft, find_lead_writer(ctx.draft, record)
    is_planned = policy_of_data(view, record, spec) is not None and not view.is_test_restore
    planned_at_ns = record.backup.planned_at_ns
    if is_planned and planned_at_ns:
        return True
    if is_planned or (planned_at_ns and spec is not None and is_excluded(spec)):
        changed = copy_with(record)
        changed.backup.planned_at_ns = ctx.now_ns if is_planned else 0
        view.replace(changed)
    return False


def _is_booting(view: View) -> bool:
    """Return True if not even the leader's agent has connected, as after a night without power."""
    return all(map(is_down, view.nodes()))


def _must_defer(view: View, rows: Sequence[api.Transfer]) -> bool:
    if _is_booting(view):
        return True
    waiting = view.find(api.Transfer, by_phase, api.TRANSFER_PHASE_WAITING)
    return len(waiting) >= _WAITING_MAX and any(waits_for(view, row) for row in rows)


def _find_scheduled_groups(view: View, stack: str) -> list[tuple[Group, str]]:
    """Return the stack's groups that have a schedule, unless they are too many for one set."""
    groups = list(islice(groups_of_stack(view, stack), SET_PARTS_MAX + 1))
    fitting = groups if len(groups) <= SET_PARTS_MAX else ()
    return [(group, schedule) for group in fitting if (schedule := _schedule_of(view, group))]


def _may_join(view: View, group: Group, own: str, schedule: str, now_ns: int) -> bool:
    """Return True if a group with the schedule `own` takes part in a backup that is due now."""
    # Parts end at different times, so the same schedule doesn't give the same due time.
    if own == schedule:
        return True
    is_more_frequent = second_time_ns(own, "UTC", now_ns) < next_time_ns(schedule, "UTC", now_ns)
    statuses = _statuses_of(view, group)
    return is_more_frequent or any(_next_time_ns(one, own, now_ns) <= now_ns for one in statuses)


def start_state_backup_if_due(ctx: PassContext, target_id: str) -> int | None:
    """Back up the cluster's state if its time has come. Otherwise return when to look again."""
    view, now_ns = ctx.draft, ctx.now_ns
    target, policy = default_target(view), policy_of(view, api.ServiceSpec())
    if target is None or policy is None or target.id != target_id or view.is_test_restore:
        return None
    if view.has_changed(target) or not all(map(has_ended, transfers_of(view, STATE_REPOSITORY))):
        return None
    if not target.state_backup.planned_at_ns:
        changed = copy_with(target)
        changed.state_backup.planned_at_ns = now_ns
        view.replace(changed)
        return None
    due_ns = _due_at_ns(target.state_backup, policy.schedule, now_ns)
    if due_ns is None or due_ns > now_ns:
        return due_ns
    # The state comes after the volumes, so that its records name their newest backups.
    others = (row for row in view.rows(api.Transfer) if is_backup(row) and not has_ended(row))
    is_early = now_ns < due_ns + _STATE_TIMEOUT_NS and next(others, None) is not None
    if is_early or _is_booting(view):
        return now_ns + _DEFER_NS
    view.create(new_state_backup(view, ctx.ids.new(), target))
    return None


def new_backup(view: View, key: str, group: Group, target: api.BackupTarget) -> api.Transfer:
    row = _new_row(key, target, group.volumes)
    row.kind, row.node_id = api.TRANSFER_KIND_BACKUP, group.node.id
    row.repository = repository_of(view, group)
    return row


def new_state_backup(view: View, key: str, target: api.BackupTarget) -> api.Transfer:
    row = _new_row(key, target, [STATE_REPOSITORY])
    row.kind, row.repository = api.TRANSFER_KIND_STATE_BACKUP, STATE_REPOSITORY
    ids = [member.node_id for member in view.voters()]
    # A manager that stores the target itself is the last choice.
    ids.sort(key=lambda node_id: (is_down(view.node(node_id)), node_id == target.node_id))
    row.node_id = next(iter(ids), "")
    return row


def _new_row(key: str, target: api.BackupTarget, names: Sequence[str]) -> api.Transfer:
    return api.Transfer(id=key, volumes=names, target_id=target.id, target_node_id=target.node_id)


def choose_series(view: View, backup: api.Transfer) -> str:
    """Return the previous backup's series if the data is still the same, or else a new one.

    Call this when the backup starts. While it waits, a restore may replace the data.
    """
    statuses = [status_in(row) for row in list_status_rows(view, backup)]
    is_same = len(statuses) == len(backup.volumes) and all(
        status.series == statuses[0].series
        and status.last.volumes == backup.volumes
        and is_current(view, status)
        for status in statuses
    )
    return (is_same and statuses[0].series) or backup.id


def as_stack_backup(view: View, stack: str, rows: Sequence[api.Transfer]) -> Sequence[api.Transfer]:
    """Make the rows of some backups the parts of one set, and return them."""
    release = max((row.number for row in view.releases_of(stack)), default=0)
    for number, row in enumerate(rows, 1):
        row.set_id, row.stack = rows[0].id, stack
        part = api.BackupPart(set_id=row.set_id, number=number, count=len(rows), release=release)
        row.backup.part.CopyFrom(part)
        if len(rows) > 1:
            row.barrier.SetInParent()
    return rows


def repository_of(view: View, group: Group) -> str:
    """Return the name of the group's repository, which is that of its service if it has one."""
    if group.lead is not None:
        return group.lead.service.name
    name = group.volumes[0]
    record = records.get_record(view, name, group.node.id) or api.VolumeRecord()
    return record.backup.repository or next((one.service_name for one in record.writers), name)


def _statuses_of(view: View, group: Group) -> list[api.BackupStatus]:
    rows = (records.get_record(view, name, group.node.id) for name in group.volumes)
    return [(row or api.VolumeRecord()).backup for row in rows]


def _target_of(view: View, group: Group) -> api.BackupTarget:
    name = target_name_of(view, group.lead.spec) if group.lead else ""
    return view.get_by_name(api.BackupTarget, name) or api.BackupTarget()


def _schedule_of(view: View, group: Group) -> str:
    policy = policy_of(view, group.lead.spec) if group.lead else None
    return policy.schedule if policy else ""


def _is_busy(ctx: PassContext, group: Group) -> bool:
    views = (ctx.draft, ctx.draft.base)
    return any(find_transfers(view, group.volumes, group.node.id) for view in views)


def _due_at_ns(status: api.BackupStatus, schedule: str, now_ns: int) -> int | None:
    """Return the time of the next backup or retry, or None if the schedule is `manual`."""
    if not schedule:
        return None
    due_ns = _next_time_ns(status, schedule, now_ns)
    return min(due_ns, status.attempted_at_ns + RETRY_NS) if status.error else due_ns


def _next_time_ns(status: api.BackupStatus, schedule: str, now_ns: int) -> int:
    """Return the schedule's first time after the latest attempt. Missed times count as one.

    A new or emptied volume waits for the next time, so that an empty database isn't backed up just
    before a user restores it.
    """
    since_ns = status.attempted_at_ns or status.planned_at_ns or now_ns
    if since_ns > now_ns + _CLOCK_AHEAD_MAX_NS:
        return now_ns
    return next_time_ns(schedule, "UTC", since_ns)
