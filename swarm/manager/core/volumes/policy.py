"""Which data is backed up, where to and when (docs/design/backups.md).

The cluster's default target answers this for all volumes. A service's labels make exceptions.
"""

from __future__ import annotations

from dataclasses import dataclass

from swarm import api
from swarm.manager.core.store import StoreChange, View
from swarm.model.services.settings import (
    BACKUP,
    BACKUP_FOLDERS,
    BACKUP_KEEP,
    BACKUP_SCHEDULE,
    NO_BACKUP,
    SHARED_VOLUMES,
    SNAPSHOT_AFTER,
    SNAPSHOT_BEFORE,
)
from swarm.model.volumes import is_inside, writable_sources

# Services mount these paths to reach the machine, and keep no data there.
_SYSTEM_FOLDERS = ("/dev", "/proc", "/sys", "/run", "/var/run", "/etc")
_GROUP_SETTINGS = (BACKUP, BACKUP_SCHEDULE, BACKUP_KEEP, SNAPSHOT_BEFORE, SNAPSHOT_AFTER)


@dataclass(frozen=True, slots=True)
class Policy:
    # A label may name a target that doesn't exist.
    target_name: str
    # A cron expression in UTC, or "" if only users start backups.
    schedule: str
    # Maps each of restic's rules to the number of backups that it keeps.
    keep: dict[str, int]


def default_target(view: View) -> api.BackupTarget | None:
    found = (row for row in view.rows(api.BackupTarget) if row.is_default)
    return min(found, key=lambda row: row.name, default=None)


def is_reconfigured(change: StoreChange) -> bool:
    """Return True if a change of a target is more than the result of a backup."""
    old, new = change.old, change.new
    if not (isinstance(old, api.BackupTarget) and isinstance(new, api.BackupTarget)):
        return True
    return (old.is_default, old.schedule) != (new.is_default, new.schedule)


def is_excluded(spec: api.ServiceSpec) -> bool:
    return spec.annotations.labels.get(BACKUP.label) == NO_BACKUP


def labelled_target(spec: api.ServiceSpec) -> str:
    """Return the name of the target that the service's label names, or ""."""
    return "" if is_excluded(spec) else spec.annotations.labels.get(BACKUP.label, "")


def target_name_of(view: View, spec: api.ServiceSpec) -> str:
    """Return the name of the target to which the service is backed up, or ""."""
    if BACKUP.label in spec.annotations.labels:
        return labelled_target(spec)
    target = default_target(view)
    return target.name if target is not None else ""


def policy_of(view: View, spec: api.ServiceSpec) -> Policy | None:
    """Return how the service is backed up, or None if it isn't. An empty spec gives the default."""
    name, labels = target_name_of(view, spec), spec.annotations.labels
    if not name:
        return None
    target = view.get_by_name(api.BackupTarget, name) or api.BackupTarget()
    schedule = labels.get(BACKUP_SCHEDULE.label) or target.schedule or BACKUP_SCHEDULE.default
    keep = labels.get(BACKUP_KEEP.label) or target.keep or BACKUP_KEEP.default
    return Policy(name, BACKUP_SCHEDULE.parse(schedule), BACKUP_KEEP.parse(keep))


def rank_spec(spec: api.ServiceSpec) -> tuple[bool, ...]:
    """Order the services that share data. The labels of the first one count for all."""
    labels, mounts = spec.annotations.labels, spec.task.container.mounts
    has_settings = any(key.startswith(("swarm.backup.", "swarm.snapshot.")) for key in labels)
    only_reads = bool(mounts) and all(mount.read_only for mount in mounts)
    return not labelled_target(spec), is_excluded(spec), not has_settings, only_reads


def group_labels(spec: api.ServiceSpec) -> set[tuple[str, str]]:
    """Return the labels and values that count only if the service leads its group."""
    labels, settings = spec.annotations.labels, () if is_excluded(spec) else _GROUP_SETTINGS
    return {(one.label, labels[one.label]) for one in settings if one.label in labels}


def written_folders(spec: api.ServiceSpec) -> list[str]:
    """Return the folders of its nodes that the service can write to, except the shared ones."""
    paths = writable_sources(spec.task.container.mounts, api.MOUNT_TYPE_BIND)
    return [path for path in paths if path not in SHARED_VOLUMES.value_in(spec)]


def copied_folders(spec: api.ServiceSpec) -> list[str]:
    """Return the folders that are backed up with the service's volumes."""
    if BACKUP_FOLDERS.label not in spec.annotations.labels:
        return []
    return [path for path in written_folders(spec) if path in BACKUP_FOLDERS.value_in(spec)]


def left_out_folders(spec: api.ServiceSpec) -> list[str]:
    """Return the folders that may hold the service's data, but that no backup has."""
    return [
        path
        for path in written_folders(spec)
        if path not in copied_folders(spec)
        and not any(is_inside(path, folder) for folder in _SYSTEM_FOLDERS)
    ]
