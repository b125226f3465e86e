"""Start the backups that are due, and build the rows of backups."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.datasets.coverage import is_current, is_wanted
from swarm.manager.core.datasets.gaps import list_owners_gaps
from swarm.manager.core.datasets.generations import describe_awaited, transfers_of
from swarm.manager.core.datasets.policy import default_target, list_saved, policy_of, specs_of_owner
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.scheduler.destinations import dataset_of
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_phase
from swarm.manager.core.transfers.concurrency_limits import waits_for
from swarm.manager.core.transfers.outcomes import find_status
from swarm.model.limits import LACKS_MAX
from swarm.model.messages import copy_with
from swarm.model.time.cron import next_time_ns
from swarm.model.time.durations import NS_PER_HOUR, NS_PER_SECOND
from swarm.model.transfers import STATE_REPOSITORY, has_ended, is_backup

# A failed backup may have paused its tasks, so it isn't repeated more often than this.
RETRY_NS = NS_PER_HOUR
# The state's backup waits this long for those of the datasets.
_STATE_TIMEOUT_NS = 3 * NS_PER_HOUR
# All waiting transfers are examined whenever one ends. So further backups wait without a row.
_WAITING_MAX = 10
_DEFER_NS = 10 * NS_PER_SECOND
# If an attempt is further in the future than this, a leader's clock was wrong.
_CLOCK_AHEAD_MAX_NS = 24 * NS_PER_HOUR


def start_if_due(ctx: PassContext, dataset_id: str) -> int | None:
    """Start a backup of the dataset if its time has come. Otherwise return when to look again."""
    view, now_ns = ctx.draft, ctx.now_ns
    dataset = view.get(api.Dataset, dataset_id)
    if dataset is None or view.has_changed(dataset) or view.is_test_restore:
        return None
    wanted = is_wanted(view, dataset)
    policy = policy_of(view, specs_of_owner(view, dataset)) if wanted else None
    # The time stays if only the target is gone, because that is a problem.
    if (policy and not dataset.backup.planned_at_ns) or (
        dataset.backup.planned_at_ns and not wanted
    ):
        changed = copy_with(dataset)
        changed.backup.planned_at_ns = now_ns if wanted else 0
        view.replace(changed)
        return None
    if policy is None or _is_busy(ctx, dataset.id):
        return None
    due_ns = _due_at_ns(dataset.backup, policy.schedule, now_ns)
    if due_ns is None or due_ns > now_ns:
        return due_ns
    # If the target is missing or a node is down, the transfer fails and so reports it.
    target = view.get_by_name(api.BackupTarget, policy.target_name) or api.BackupTarget()
    row = new_backup(view, "", dataset, target)
    is_crowded = len(view.find(api.Transfer, by_phase, api.TRANSFER_PHASE_WAITING)) >= _WAITING_MAX
    if _is_booting(view) or (is_crowded and waits_for(view, row)):
        return now_ns + _DEFER_NS
    view.create(copy_with(row, id=ctx.ids.new()))
    return None


def start_state_backup_if_due(ctx: PassContext, target_id: str) -> int | None:
    """Back up the cluster's state if its time has come. Otherwise return when to look again."""
    view, now_ns = ctx.draft, ctx.now_ns
    target, policy = default_target(view), policy_of(view)
    if target is None or policy is None or target.id != target_id or view.is_test_restore:
        return None
    if view.has_changed(target) or _is_busy(ctx, STATE_REPOSITORY):
        return None
    if not target.state_backup.planned_at_ns:
        changed = copy_with(target)
        changed.state_backup.planned_at_ns = now_ns
        view.replace(changed)
        return None
    due_ns = _due_at_ns(target.state_backup, policy.schedule, now_ns)
    if due_ns is None or due_ns > now_ns:
        return due_ns
    # The state comes after the datasets, so that these name their newest backups in it.
    others = (row for row in view.rows(api.Transfer) if is_backup(row) and not has_ended(row))
    is_early = now_ns < due_ns + _STATE_TIMEOUT_NS and next(others, None) is not None
    if is_early or _is_booting(view):
        return now_ns + _DEFER_NS
    view.create(new_state_backup(view, ctx.ids.new(), target))
    return None


def new_backup(
    view: View, key: str, dataset: api.Dataset, target: api.BackupTarget
) -> api.Transfer:
    row = api.Transfer(id=key, dataset_id=dataset.id, owner=dataset.owner)
    row.target_id, row.target_node_id, row.repository = (
        target.id,
        target.node_id,
        dataset.owner.name,
    )
    _take_present(view, row, dataset)
    return row


def new_state_backup(view: View, key: str, target: api.BackupTarget) -> api.Transfer:
    row = api.Transfer(id=key, kind=api.TRANSFER_KIND_STATE_BACKUP)
    row.target_id, row.target_node_id = target.id, target.node_id
    row.dataset_id = row.owner.name = row.repository = STATE_REPOSITORY
    ids = [member.node_id for member in view.voters()]
    # A manager that stores the target itself is the last choice.
    ids.sort(key=lambda node_id: (is_down(view.node(node_id)), node_id == target.node_id))
    row.node_id = next(iter(ids), "")
    return row


def fill_in_backup(view: View, row: api.Transfer) -> None:
    """Say what a backup saves, and in which series. Call this when the backup starts.

    While it waits, a move or a restore may replace the generation.
    """
    status, backup = find_status(view, row), row.backup
    if row.kind == api.TRANSFER_KIND_BACKUP:
        _take_present(view, row, dataset_of(view, row))
        gaps = list_owners_gaps(view, dataset_of(view, row))
        backup.lacks[:] = [gap.name for gap in gaps[:LACKS_MAX]]
        backup.dataset_id = row.dataset_id
        backup.owner.CopyFrom(row.owner)
        releases = view.releases_of(row.owner.name) if row.owner.is_stack else ()
        backup.release = max((release.number for release in releases), default=0)
    backup.series = (is_current(view, status) and status.series) or row.id
    backup.hostname = view.node_name(row.node_id)


def _take_present(view: View, row: api.Transfer, dataset: api.Dataset) -> None:
    row.node_id, row.generation_id = dataset.node_id, dataset.generation.id
    del row.volumes[:]
    for volume in list_saved(view, dataset):
        row.volumes.add(name=volume.name, device=volume.device, created=volume.created)


def _is_booting(view: View) -> bool:
    """Return True if the agents are still connecting, as after a night without power."""
    return all(map(is_down, view.nodes())) or bool(describe_awaited(view))


def _is_busy(ctx: PassContext, dataset_id: str) -> bool:
    views = (ctx.draft, ctx.draft.base)
    return not all(has_ended(row) for view in views for row in transfers_of(view, dataset_id))


def _due_at_ns(status: api.BackupStatus, schedule: str, now_ns: int) -> int | None:
    """Return the time of the next backup or retry, or None if the schedule is `manual`.

    Missed times count as one. New or emptied data waits for the next time, so that an empty
    database isn't backed up just before a user restores it.
    """
    if not schedule:
        return None
    since_ns = status.attempted_at_ns or status.planned_at_ns or now_ns
    if since_ns > now_ns + _CLOCK_AHEAD_MAX_NS:
        return now_ns
    due_ns = next_time_ns(schedule, "UTC", since_ns)
    return min(due_ns, status.attempted_at_ns + RETRY_NS) if status.error else due_ns
