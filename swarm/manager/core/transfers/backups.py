"""Start the backups that the services' labels ask for, and say where a group's backups go."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_phase
from swarm.manager.core.transfers.turns import waits_for
from swarm.manager.core.volumes import records
from swarm.manager.core.volumes.groups import Group, backup_target_of, group_of, has_data_to_copy
from swarm.manager.core.volumes.holds import find_transfers
from swarm.model.cron import next_time_ns
from swarm.model.settings import BACKUP_SCHEDULE
from swarm.model.units import NS_PER_HOUR, NS_PER_SECOND

# A failed backup may have paused its tasks, so it isn't repeated more often than this.
RETRY_NS = NS_PER_HOUR
# All waiting transfers are examined whenever a turn ends. So further backups wait without a row.
_WAITING_MAX = 10
_DEFER_NS = 10 * NS_PER_SECOND
# If an attempt is further in the future than this, a leader's clock was wrong.
_CLOCK_AHEAD_MAX_NS = 24 * NS_PER_HOUR


def start_if_due(ctx: PassContext, record_id: str) -> int | None:
    """Start a backup of the volume's group if its time has come. Otherwise return that time."""
    view = ctx.draft
    record = view.get(api.VolumeRecord, record_id)
    if record is None or not _has_labelled_writer(view, record):
        return None
    group = group_of(view, [record.name], record.node_id)
    replica = group.backed_up_by
    if replica is None or not has_data_to_copy(view, record):
        return None
    due_ns = _due_at_ns(record, BACKUP_SCHEDULE.value_in(replica.spec), ctx.now_ns)
    if due_ns is None or due_ns > ctx.now_ns:
        return due_ns
    if any(find_transfers(one, group.volumes, record.node_id) for one in (view, view.base)):
        return None
    # If the target is missing or the node is down, the transfer fails and so reports it.
    target = view.get_by_name(api.BackupTarget, backup_target_of(replica.spec))
    transfer = new_backup(view, ctx.ids.new(), group, record, target or api.BackupTarget())
    waiting = view.find(api.Transfer, by_phase, api.TRANSFER_PHASE_WAITING)
    if len(waiting) >= _WAITING_MAX and waits_for(view, transfer):
        return ctx.now_ns + _DEFER_NS
    view.create(transfer)
    return None


def new_backup(
    view: View, key: str, group: Group, record: api.VolumeRecord, target: api.BackupTarget
) -> api.Transfer:
    """Return the row of a backup. `record` is of one of the group's volumes."""
    rows = (records.get_record(view, name, record.node_id) for name in group.volumes)
    series = next((row.backup.series for row in rows if row and row.backup.series), key)
    return api.Transfer(
        id=key,
        kind=api.TRANSFER_KIND_BACKUP,
        volumes=group.volumes,
        node_id=record.node_id,
        target_id=target.id,
        target_node_id=target.node_id,
        repository=repository_of(group, record),
        backup=api.VolumeBackup(series=series),
    )


def repository_of(group: Group, record: api.VolumeRecord) -> str:
    """Return the name of the group's repository, which is that of its service if it has one."""
    if (replica := group.backed_up_by) is not None:
        return replica.service.name
    writers = [writer.service_name for writer in record.writers]
    return record.backup.repository or [*writers, *group.service_names, record.name][0]


def _has_labelled_writer(view: View, record: api.VolumeRecord) -> bool:
    services = filter(None, (view.service_by_name(one.service_name) for one in record.writers))
    return any(backup_target_of(view.current_spec(one.id)) for one in services)


def _due_at_ns(record: api.VolumeRecord, expression: str, now_ns: int) -> int | None:
    """Return the time of the next backup, or None if the schedule is `manual`.

    Times that were missed count as one. A new or emptied volume waits for the schedule's next time,
    so that an empty database isn't backed up just before a user restores it.
    """
    if not expression:
        return None
    since_ns = record.backup.attempted_at_ns or record.meta.updated_at_ns or now_ns
    if since_ns > now_ns + _CLOCK_AHEAD_MAX_NS:
        return now_ns
    due_ns = next_time_ns(expression, "UTC", since_ns)
    return min(due_ns, since_ns + RETRY_NS) if record.backup.error else due_ns
