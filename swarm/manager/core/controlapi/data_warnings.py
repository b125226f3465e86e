"""Tell a user what a finished transaction does to the data and the secrets of services."""

from collections.abc import Iterable, Iterator

from swarm import api
from swarm.manager.core.controlapi.visible_data import find_hidden_data, new_revisions
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_owner
from swarm.manager.core.volumes import anonymous, records
from swarm.manager.core.volumes.anonymous import alias_of
from swarm.manager.core.volumes.groups import data_of_service
from swarm.manager.core.volumes.policy import (
    copied_folders,
    is_excluded,
    labelled_target,
    left_out_folders,
    policy_of,
)
from swarm.model.services.modes import is_per_node
from swarm.model.services.settings import BACKUP, BACKUP_FOLDERS
from swarm.model.stacks.project_files import sent_file_version
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.units import join_names
from swarm.model.volumes import is_local_volume


def warn_of_data(view: View, transaction: api.Transaction) -> list[str]:
    """Return the warnings for a transaction that hasn't been applied yet."""
    revisions = new_revisions(transaction)
    return [
        *dict.fromkeys(one.text for one in find_hidden_data(view, transaction)),
        *_describe_kept(view, transaction),
        *_describe_inherited(view, revisions),
        *(text for row in revisions for text in _describe_changed_mode(view, row)),
        *_describe_missing_external(view, revisions),
        *(text for row in revisions for text in _describe_older_secrets(view, row)),
        *(text for row in revisions for text in _describe_lost_backups(view, row)),
    ]


def _name_all(view: View, rows: Iterable[api.VolumeRecord]) -> str:
    names = {row.name for row in rows if not (row.abandoned or row.is_temporary)}
    return join_names(sorted({alias_of(view, name) for name in names}))


def _describe_kept(view: View, transaction: api.Transaction) -> Iterator[str]:
    deleted = (change.delete for change in transaction.changes)
    ids = [one.id for one in deleted if one.table == api.TABLE_SERVICE]
    services = filter(None, map(view.service, ids))
    rows = (row for service in services for row in anonymous.owned_by(view, service))
    if names := _name_all(view, (row for row in rows if not row.adopted)):
        has_heir = any(anonymous.can_inherit(view.current_spec(key)) for key in ids)
        yield (
            f"Any data in these anonymous volumes is kept for {anonymous.KEEP_DAYS} days: {names}. "
            f"{'A service of the same name gets it back. ' if has_heir else ''}"
            "`swarmctl volume create --from` copies it."
        )


def _find_left_behind(view: View, row: api.ServiceRevision) -> Iterable[api.VolumeRecord]:
    """Return the anonymous volumes of a removed service whose name this new service has."""
    is_new = view.service(row.service_id) is None
    return view.find(api.VolumeRecord, by_owner, row.spec.annotations.name) if is_new else ()


def _describe_inherited(view: View, revisions: Iterable[api.ServiceRevision]) -> Iterator[str]:
    mounted = [
        one
        for row in revisions
        for one in _find_left_behind(view, row)
        if anonymous.inherits(view, row.spec, one) and not anonymous.is_covered(one, row.spec)
    ]
    if names := _name_all(view, mounted):
        lack = ", without later writes to a copy" if any(one.lineage for one in mounted) else ""
        yield (
            f"A service of the same name gets back the data in {names}{lack}. To start empty, "
            "remove the service, and then the volume with `swarmctl volume rm`."
        )


def _describe_missing_external(
    view: View, revisions: Iterable[api.ServiceRevision]
) -> Iterator[str]:
    """Yield a warning if a stack expects volumes that nobody has created."""
    external = {
        mount.source
        for row in revisions
        if STACK_LABEL in row.spec.annotations.labels
        for mount in filter(is_local_volume, row.spec.task.container.mounts)
        if not (mount.volume_labels or mount.volume_options or "{{" in mount.source)
    }
    if missing := sorted(name for name in external if not _is_known(view, name)):
        yield (
            f"These external volumes don't exist, so they start empty: {join_names(missing)}. "
            "`swarmctl volume create --from` copies a node's folder into a new volume."
        )


def _is_known(view: View, volume: str) -> bool:
    defined = view.get_by_name(api.Volume, volume)
    return bool(
        defined or records.records_named(view, volume) or records.find_unrecorded(view, volume)
    )


def _describe_changed_mode(view: View, row: api.ServiceRevision) -> Iterator[str]:
    name, spec = row.spec.annotations.name, row.spec
    unfit = (one for one in _find_left_behind(view, row) if is_per_node(spec) == bool(one.slot))
    if anonymous.can_inherit(spec) and (names := _name_all(view, unfit)):
        yield (
            f"Service {name} starts without the data in {names}, because its mode has changed. "
            "Copy the data with `swarmctl volume create --from` before it expires."
        )


def _describe_lost_backups(view: View, row: api.ServiceRevision) -> Iterator[str]:
    """Yield a warning if the change ends backups, or adds a folder that they leave out."""
    name, old = row.spec.annotations.name, view.current_spec(row.service_id)
    service = view.service(row.service_id)
    before = policy_of(view, old) if service else None
    if (after := policy_of(view, row.spec)) is None:
        is_meant = is_excluded(row.spec)
        if service and before and (labelled_target(old) or any(data_of_service(view, service))):
            remedy = f" Give it the label {BACKUP.label}={before.target_name} in its file too."
            yield f"Service {name} is no longer backed up.{'' if is_meant else remedy}"
        return
    if before and before.schedule and not after.schedule:
        yield f"Service {name} is no longer backed up on a schedule."
    known = left_out_folders(old) if before else ()
    if folders := [path for path in left_out_folders(row.spec) if path not in known]:
        named = ",".join([*copied_folders(row.spec), *folders])
        yield (
            f"Service {name} writes to {join_names(folders)}, which isn't backed up. To include "
            f"it, add the label {BACKUP_FOLDERS.label}={named}."
        )


def _describe_older_secrets(view: View, row: api.ServiceRevision) -> Iterator[str]:
    """Yield a warning for each secret that replaces a newer one, as it does in a rollback."""
    # People expect a rollback to bring back a project's old files.
    secrets = row.spec.task.container.secrets
    wanted = [one for one in secrets if not sent_file_version(one.secret_name)]
    present = view.current_spec(row.service_id).task.container.secrets if wanted else ()
    secret_by_file = {one.file.name: view.secret(one.secret_id) for one in present}
    for reference in wanted:
        older, newer = view.secret(reference.secret_id), secret_by_file.get(reference.file.name)
        if older and newer and older.meta.created_at_ns < newer.meta.created_at_ns:
            yield (
                f"Service {row.spec.annotations.name} gets the older secret "
                f"{reference.secret_name} in place of {newer.spec.annotations.name}. If that is a "
                "password that you have changed, deploy the new one again."
            )
