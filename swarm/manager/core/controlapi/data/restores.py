"""Choose the backups or snapshots that a restore takes, and where their volumes go.

Nodes write the times and names in a repository, and so does any copy of the cluster. So the newest
time doesn't say which backup is the latest. The dataset's row does. See docs/design/backups.md.
"""

import posixpath
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from swarm import api
from swarm.manager.core.controlapi.annotations import check_name
from swarm.manager.core.controlapi.data import data_references
from swarm.manager.core.controlapi.data.backup_targets import find_target
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.coverage import (
    has_living_sibling,
    is_current,
    target_of_last,
)
from swarm.manager.core.datasets.generations import describe_doubt
from swarm.manager.core.datasets.members import device_of
from swarm.manager.core.datasets.policy import policy_of, saved_folders, specs_of_owner
from swarm.manager.core.datasets.standbys import has_living_copy
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import View, is_down
from swarm.manager.core.store.kinds import by_mounted_volume
from swarm.model.messages import copy_with
from swarm.model.quoting import quote_operand
from swarm.model.snapshots import SNAPSHOT_PERIOD_NS
from swarm.model.stacks.project_files import hash_path
from swarm.model.text import join_names, truncate_id
from swarm.model.volumes import (
    VOLUME_NAME,
    describe_owner,
    is_anonymous_name,
    is_folder,
    is_inside,
    is_member_name,
    is_named_by,
    name_in_copy,
    paths_below,
    resolve_unnamed,
    volume_for_path,
)

_UNIQUE_ID_LENGTH = 8


class Restore(NamedTuple):
    # A dataset without an id is new.
    dataset: api.Dataset
    backup: api.VolumeBackup
    volumes: list[api.DatasetVolume]
    # For each of the volumes, its name in the backup.
    sources: list[str]


def find_origin(view: View, reference: str, target_name: str) -> tuple[api.BackupTarget, str]:
    """Return the target and the repository with the backups of a stack, a service or a volume."""
    repository = data_references.find_repository(view, reference)
    datasets = rows.of_owner(view, repository)
    latest = max(datasets, key=lambda row: row.backup.last.taken_at_ns, default=None)
    if not target_name and latest is not None and (last := target_of_last(view, latest.backup)):
        return last, repository
    stack = api.Dataset(owner=api.DatasetOwner(name=repository, is_stack=True))
    policy = policy_of(view, specs_of_owner(view, latest or stack))
    return find_target(view, target_name or (policy.target_name if policy else "")), repository


def has_target(view: View) -> bool:
    """Return True if there may be backups. A new cluster doesn't know which target has some."""
    return any(True for _ in view.rows(api.BackupTarget))


def has_nearest(view: View, reference: str, at_ns: int, found: Sequence[api.VolumeBackup]) -> bool:
    """Return True if these snapshots serve for a time, whatever backups a target has."""
    earlier = [one for one in found if one.taken_at_ns <= at_ns]
    return bool(earlier) and all(
        max((one.taken_at_ns for one in earlier if one.dataset_id == row.id), default=0)
        >= min(row.backup.last.taken_at_ns, at_ns - SNAPSHOT_PERIOD_NS)
        for row in data_references.find_datasets(view, reference)
    )


def names_snapshot(
    request: api.CreateTransferRequest | api.ReadBackupRequest, found: Sequence[api.VolumeBackup]
) -> bool:
    """Return True if the request's id is a snapshot's, and too long to be a backup's as well."""
    key = request.backup_id
    return len(key) >= _UNIQUE_ID_LENGTH and any(one.id.startswith(key) for one in found)


def find_backup(found: Sequence[api.VolumeBackup], prefix: str, name: str) -> api.VolumeBackup:
    """Return the backup whose id begins with `prefix`, or raise InvalidRequest."""
    fitting = [one for one in found if one.id.startswith(prefix)]
    if not fitting:
        listing = f"swarmctl backup ls {quote_operand(name)}" if found else "swarmctl backup ls"
        raise InvalidRequest(
            f"There is no backup {f'or snapshot {prefix} ' if prefix else ''}of {name}. See "
            f"`{listing}`.",
            ErrorCode.NOT_FOUND,
        )
    if len(fitting) > 1:
        raise InvalidRequest(f"{len(fitting)} backups begin with {prefix}. Type more of the id.")
    return fitting[0]


def find_latest(
    view: View, dataset: api.Dataset, found: Sequence[api.VolumeBackup], target_id: str
) -> api.VolumeBackup:
    """Return the latest of a dataset's backups. Raise InvalidRequest if there is doubt.

    A new or restored cluster has no id that it can trust. It takes the newest of the recorded
    series, or of the only one.
    """
    status, what = dataset.backup, describe_owner(dataset.owner)
    own = [one for one in found if one.series == status.last.series]
    others = [one for one in found if one.series != status.last.series]
    lost = [one for one in others if own and one.taken_at_ns < status.first_at_ns]
    last_by_series = {one.series: truncate_id(one.id) for one in found}
    is_trusted = status.target_id == target_id and is_current(view, status)
    recorded = next((one for one in own if one.id == status.last.id), None)
    if is_trusted and recorded is None and not status.is_missing:
        reason = f"The latest backup of {what} is no longer in its target."
    elif lost:
        reason = (
            f"The data of {what} has started again, empty or from an import. The last backup of "
            f"the earlier data is {truncate_id(lost[-1].id)}, and the latest is "
            f"{truncate_id(own[-1].id)}."
        )
    elif own or len(last_by_series) == 1:
        return (recorded if is_trusted else None) or (own or found)[-1]
    else:
        ends = join_names(list(last_by_series.values()))
        reason = f"The backups of {what} have different histories, which end with {ends}."
    raise FailedPrecondition(
        f"{reason} Add the ID of a backup from `swarmctl backup ls {dataset.owner.name}`."
    )


def choose_saved(
    view: View,
    request: api.CreateTransferRequest | api.ReadBackupRequest,
    dataset: api.Dataset,
    found: Sequence[api.VolumeBackup],
) -> api.VolumeBackup:
    """Return the one of a dataset's backups and snapshots that a request without an id means."""
    if request.at_ns:
        if earlier := [one for one in found if one.taken_at_ns <= request.at_ns]:
            return max(earlier, key=lambda one: one.taken_at_ns)
        raise InvalidRequest(
            f"All backups and snapshots of {describe_owner(dataset.owner)} are newer than that. "
            f"See `swarmctl backup ls {dataset.owner.name}`.",
            ErrorCode.NOT_FOUND,
        )
    if backups := [one for one in found if not one.is_snapshot]:
        target, _ = find_origin(view, request.name, request.target)
        return find_latest(view, dataset, backups, target.id)
    return found[-1]


def is_backup_of(backup: api.VolumeBackup, dataset: api.Dataset) -> bool:
    """Return True if the backup is of this dataset, or of one that had its place."""
    shares = any(rows.find_volume(dataset, name) for name in backup.volumes)
    is_same_node = backup.hostname == dataset.hostname or not rows.is_per_node_dataset(dataset)
    is_same_place = backup.owner == dataset.owner and shares and is_same_node
    return is_same_place or (bool(dataset.id) and backup.dataset_id == dataset.id)


def list_places(view: View, reference: str, found: Sequence[api.VolumeBackup]) -> list[api.Dataset]:
    """Return the datasets that a reference means. Without any, make them up from the backups."""
    places = data_references.find_datasets(view, reference)
    for backup in () if places else reversed(found):
        if not any(is_backup_of(backup, place) for place in places):
            places.append(_as_dataset(backup))
    return places


def list_restores(
    view: View,
    request: api.CreateTransferRequest,
    found: Sequence[api.VolumeBackup],
    warnings: list[str],
) -> list[Restore]:
    """Return what the request restores, and add to `warnings` what it leaves out."""
    repository = data_references.find_repository(view, request.name)
    if request.as_name:
        check_name("stack", request.as_name)
    if request.backup_id and request.at_ns:
        raise InvalidRequest("Name either a backup's ID or a time.")
    own = (one for one in found if one.owner.name == repository and _has_valid_names(one))
    # A standby with snapshots also has a newer copy.
    valid = [one for one in own if not (one.is_snapshot and request.only_lost)]
    restores: list[Restore] = []
    for dataset, backup in _choose_backups(view, request, valid, warnings):
        restore = match_volumes(view, request, dataset, backup, warnings)
        if rows.is_per_node_dataset(backup) and not find_former_node(view, restore.dataset, backup):
            warnings.append(
                f"The data of {backup.owner.service} on {backup.hostname} isn't restored, because "
                "a global service's data needs a node of that name."
            )
        elif restore.volumes:
            restores.append(restore)
    for name in request.volumes:
        if not any(_is_named(one, name, repository) for each in restores for one in each.sources):
            hint = f"See `swarmctl backup ls {repository}`."
            raise InvalidRequest(f"The backup has no volume {name}. {hint}", ErrorCode.NOT_FOUND)
    if not (restores or request.only_lost):
        if not valid:
            find_backup((), "", repository)
        raise FailedPrecondition(" ".join(["Nothing can be restored.", *warnings]))
    return restores


def _has_valid_names(backup: api.VolumeBackup) -> bool:
    service = backup.owner.service
    is_valid_service = not service or bool(VOLUME_NAME.fullmatch(service))
    return is_valid_service and all(map(is_member_name, backup.volumes))


def _as_dataset(backup: api.VolumeBackup) -> api.Dataset:
    volumes = [api.DatasetVolume(name=name) for name in sorted(backup.volumes)]
    return api.Dataset(owner=backup.owner, hostname=backup.hostname, volumes=volumes)


def _choose_backups(
    view: View,
    request: api.CreateTransferRequest,
    found: Sequence[api.VolumeBackup],
    warnings: list[str],
) -> Iterator[tuple[api.Dataset, api.VolumeBackup]]:
    repository = data_references.find_repository(view, request.name)
    places = list_places(view, request.name, found)
    if request.node:
        places = data_references.require_datasets(view, request.name, request.node)
    if request.backup_id:
        backup = find_backup(found, request.backup_id, repository)
        fitting = [row for row in places if is_backup_of(backup, row)]
        # With --node, one replica may get the backup of another.
        yield (fitting or (places if request.node else [_as_dataset(backup)]))[0], backup
        return
    for dataset in places:
        own = [one for one in found if is_backup_of(one, dataset)]
        what, reference = rows.describe_dataset(dataset), rows.reference_to(view, dataset)
        is_lost = dataset.node_id and is_down(view.node(dataset.node_id))
        is_asked = any(
            _is_named(volume.name, name, repository)
            for volume in dataset.volumes
            for name in request.volumes
        )
        if (request.only_lost and not is_lost) or (
            request.volumes and len(places) > 1 and not is_asked
        ):
            continue
        if not own:
            warnings.append(f"The {what} on {dataset.hostname or 'no node'} has no backup.")
        elif request.only_lost and dataset.forks:
            warnings.append(
                f"No backup is restored, because {describe_doubt(view, dataset)} To take the "
                f"backup instead, run `swarmctl backup restore {reference}`."
            )
        elif request.only_lost and has_living_copy(view, dataset):
            warnings.append(
                f"The {what} isn't restored, because {view.node_name(dataset.standby_node_id)} has "
                f"a copy. Take it with `swarmctl volume move {reference}`, or take the backup with "
                f"`swarmctl backup restore {reference}`."
            )
        elif request.only_lost and has_living_sibling(view, dataset):
            warnings.append(
                f"The {what} on {dataset.hostname} isn't restored, because other replicas may have "
                f"a newer copy. If they don't, run `swarmctl backup restore {reference}`."
            )
        else:
            backup = choose_saved(view, request, dataset, own)
            is_other = own[-1].series != backup.series and not request.at_ns
            if is_other and own[-1].taken_at_ns > backup.taken_at_ns:
                warnings.append(
                    f"Backup {truncate_id(own[-1].id)} is newer, but has another history."
                )
            yield dataset, backup


def match_volumes(
    view: View,
    request: api.CreateTransferRequest,
    dataset: api.Dataset,
    backup: api.VolumeBackup,
    warnings: list[str],
) -> Restore:
    """Return where the backup's volumes go. With `as_name`, that isn't `dataset`."""
    stack, into = backup.owner.name, request.as_name
    sources = [n for n in sorted({*backup.volumes}) if _is_wanted(n, request.volumes, stack)]
    name_by_source = {name: name for name in sources}
    if into:
        # A path inside another saved folder is restored as a part of that folder.
        inner = {path for top in filter(is_folder, sources) for path in paths_below(sources, top)}
        sources = [name for name in sources if name not in inner]
        name_by_source = {
            name: volume_for_path(name, into)
            if is_folder(name)
            else name_in_copy(name, stack, into)
            for name in sources
            if not is_anonymous_name(name)
        }
        renamed = _rename_backup(backup, into, list(name_by_source.values()))
        copies = (row for row in rows.of_owner(view, into) if is_backup_of(renamed, row))
        dataset = next(copies, _as_dataset(renamed))
    restore = Restore(dataset if dataset.id else _without_volumes(dataset), backup, [], [])
    for source, name in name_by_source.items():
        if (volume := _place_volume(view, restore.dataset, name)) is not None:
            restore.volumes.append(volume)
            restore.sources.append(source)
    if skipped := [name for name in sources if name not in restore.sources]:
        warnings.append(
            f"The backup's {join_names(skipped)} isn't restored, because "
            f"{describe_owner(restore.dataset.owner)} has no place for it here. A node's path "
            "needs a service that writes to it, so deploy the stack first."
        )
    if backup.lacks:
        warnings.append(f"Backup {truncate_id(backup.id)} lacks {join_names([*backup.lacks])}.")
    return restore


def _without_volumes(dataset: api.Dataset) -> api.Dataset:
    return api.Dataset(owner=dataset.owner, hostname=dataset.hostname)


def _rename_backup(backup: api.VolumeBackup, into: str, names: list[str]) -> api.VolumeBackup:
    owner = copy_with(backup.owner, name=into, is_stack=True)
    if owner.service:
        owner.service = name_in_copy(owner.service, backup.owner.name, into)
    return api.VolumeBackup(owner=owner, hostname=backup.hostname, volumes=names)


def _place_volume(view: View, dataset: api.Dataset, name: str) -> api.DatasetVolume | None:
    """Return the volume to restore, or None. A backup must not put files at any path of a node."""
    if is_folder(name):
        specs = specs_of_owner(view, dataset)
        # If the stack was removed, the managers still know that this path was its own.
        is_saved = any(name in saved_folders(spec) for spec in specs) or (
            not specs and dataset.id and name in dataset.backup.last.volumes
        )
        return api.DatasetVolume(name=name, device=name) if is_saved else None
    if (present := rows.find_volume(dataset, name)) is not None:
        return api.DatasetVolume(name=name, device=present.device)
    if not is_member_name(name) or rows.find_rival(view, dataset, name, dataset.node_id):
        return None
    specs = (row.spec for _, row in view.find_current(by_mounted_volume, name))
    mounts = (one for spec in specs for one in spec.task.container.mounts if one.source == name)
    return api.DatasetVolume(name=name, device=max(["", *map(device_of, mounts)]))


def _is_wanted(name: str, references: Sequence[str], stack: str) -> bool:
    return not references or any(_is_named(name, one, stack) for one in references)


def _is_named(name: str, reference: str, stack: str) -> bool:
    """Return True if the reference means the volume. It may leave out the stack's prefix.

    It may also be a mounted path, if the volume's name has only its hash.
    """
    if name.endswith("-" + hash_path("", f"./{posixpath.normpath(reference)}")):
        return True
    return is_named_by(name, reference) or name == f"{stack}_{resolve_unnamed(reference)}"


def find_former_node(view: View, dataset: api.Dataset, backup: api.VolumeBackup) -> str:
    """Return the id of the node that a global service's data belongs to, or "" if that is down."""
    nodes = (view.node(dataset.node_id), *view.nodes_by_hostname(backup.hostname))
    return next((node.id for node in nodes if node is not None and not is_down(node)), "")


def find_file(
    view: View, request: api.ReadBackupRequest, found: Sequence[api.VolumeBackup]
) -> tuple[api.VolumeBackup, api.DumpBackupRequest]:
    """Return the backup or snapshot that `backup cp` means, and what to read from it."""
    repository = data_references.find_repository(view, request.name)
    path = posixpath.normpath(request.path or ".")
    if not path.isprintable() or ".." in path.split("/"):
        raise InvalidRequest("The path must be printable, and stay inside its volume.")

    def find_volume(backup: api.VolumeBackup) -> str:
        if is_folder(path):
            return next((n for n in backup.volumes if is_folder(n) and is_inside(path, n)), "")
        first = path.partition("/")[0]
        return next((name for name in backup.volumes if _is_named(name, first, repository)), "")

    if not (having := [one for one in found if find_volume(one)]):
        raise InvalidRequest(
            f"No backup or snapshot of {repository} has a volume for {path}. Write "
            f"{repository}:VOLUME/PATH, with a volume from `swarmctl backup ls {repository}`.",
            ErrorCode.NOT_FOUND,
        )
    if request.backup_id:
        backup = find_backup(having, request.backup_id, repository)
    else:
        places = (*rows.of_owner(view, repository), _as_dataset(having[-1]))
        dataset = next(row for row in places if any(is_backup_of(one, row) for one in having))
        own = [one for one in having if is_backup_of(one, dataset)]
        backup = choose_saved(view, request, dataset, own)
    volume = find_volume(backup)
    rest = path.removeprefix(volume) if is_folder(path) else path.partition("/")[2]
    return backup, api.DumpBackupRequest(backup_id=backup.id, volume=volume, path=rest.lstrip("/"))
