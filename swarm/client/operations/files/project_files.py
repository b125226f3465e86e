"""Turn the relative paths of a Compose project into secrets, images and volumes.

See docs/design/deployments.md.
"""

from __future__ import annotations

import os
import posixpath
import socket
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path

from swarm import api
from swarm.client import Client, RefusedError, SwarmError
from swarm.client.copying import find_path
from swarm.client.operations.files.copies import Copies, FilledVolumes
from swarm.client.operations.files.file_images import find_equal
from swarm.client.operations.files.local_disk import LocalDisk
from swarm.client.operations.stacks.previews import list_preview_volumes
from swarm.compose.errors import PathsError
from swarm.compose.files.absolute_paths import adopt_absolute_paths
from swarm.compose.files.copy_rules import FileChoices
from swarm.compose.files.disk import is_placeholder
from swarm.compose.files.file_mounts import apply_project_files
from swarm.compose.files.path_volumes import PathVolume
from swarm.compose.files.persistent_paths import ClusterData
from swarm.compose.files.project_files import ProjectFiles, place_files
from swarm.compose.files.tracked_files import split_deployed
from swarm.compose.specs.sent_patterns import NEVER_SEND_KEY, suggest_line
from swarm.compose.stack import Stack
from swarm.model.images.reference import is_loopback
from swarm.model.quantities import human_size
from swarm.model.quoting import escape_dollars, quote_path, quote_word
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.stacks.path_patterns import is_covered, select_matching
from swarm.model.stacks.project_files import (
    PATH_LABEL,
    RECORD_FOLDER,
    is_path_volume,
    list_sent_files,
    list_sent_paths,
    list_untracked_parts,
    map_sent_images,
)
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL
from swarm.model.text import format_count, join_names
from swarm.model.volumes import clean_path, is_folder, is_inside, is_system_path

_NO_CHOICES = FileChoices()


def resolve_files(
    client: Client,
    stack: Stack,
    running: Sequence[api.ServiceView],
    imports: Sequence[str] = (),
    choices: FileChoices = _NO_CHOICES,
) -> tuple[ProjectFiles, Copies]:
    """Replace the stack's mounts of relative paths, in place. The cluster isn't changed.

    `running` are its deployed services, and `imports` the values of `--import`. Pass the files to
    `pin_file_images` and `import_files`, and save the choices, before you send the stack. Raise
    SwarmError for a bad path, or if the files would harm those that the cluster has.
    """
    paths = [_find_imported(stack, path) for path in imports]
    if not stack.list_relative_mounts() and all(map(is_system_path, stack.absolute_paths)):
        files, copies = ProjectFiles({}, {}, {}, {}), Copies()
        _check_choices(stack, files, copies, [], choices)
        return files, copies
    disk, deployed = LocalDisk(stack.folder, stack.files), [view.spec for view in running]
    volumes = client.volumes.list().volumes
    cluster = ClusterData(
        deployed,
        list_preview_volumes(stack, volumes, is_new=not running) if stack.data_from else volumes,
        dict(_list_folders(client)),
        partial(_has_record, client),
    )
    filled = FilledVolumes(client, stack, cluster.volumes, running)
    try:
        adopt_absolute_paths(stack, cluster, paths, client.volumes.find_paths)
        files = place_files(stack, disk, cluster, paths)
        if any(ONE_OFF_OF_LABEL in spec.annotations.labels for spec in stack.services):
            _check_same_volumes(stack, files, deployed)
            files = filled.withhold_edits(files, choices)
        _check_not_emptied(client, stack, files, deployed, choices)
        _carry_untracked(stack, files, deployed, choices)
        apply_project_files(stack, files, disk)
        copies = filled.check(files, disk, choices)
    except PathsError as error:
        raise SwarmError(str(error)) from None
    except OSError as error:
        raise SwarmError(
            f"Can't read {error.filename}: {error.strerror}. Check that path, and deploy again."
        ) from None
    _check_choices(stack, files, copies, deployed, choices)
    return files, copies


def _check_choices(
    stack: Stack,
    files: ProjectFiles,
    copies: Copies,
    deployed: Sequence[api.ServiceSpec],
    choices: FileChoices,
) -> None:
    """Raise SwarmError if a value of `--keep` or `--overwrite` names no sent or deployed path."""
    if not (choices.kept or choices.overwritten):
        return
    paths = [name for spec in deployed for name, _ in list_sent_files(spec)]
    for path, listing in files.listing_by_path.items():
        short = stack.short_path(path)
        names = [*(one.path for one in listing.entries), *list_untracked_parts(deployed, short)]
        paths += (listing.move(name, short) for name in names)
    errors = [
        f"{flag} {quote_word(written)} matches no file that this command sends or removes. "
        "Check the path, which is relative to the project's folder, or leave out the flag."
        for flag, values in (("--keep", choices.kept), ("--overwrite", choices.overwritten))
        for written, pattern in zip(values, stack.spell_patterns(values), strict=True)
        if not (pattern in copies.matched_patterns or select_matching([pattern], paths))
    ]
    if errors:
        raise SwarmError("\n".join(errors))


def _has_record(client: Client, volume: str) -> bool:
    try:
        return find_path(client, api.VolumePlace(name=volume), RECORD_FOLDER) is not None
    except SwarmError:
        return False


def _check_same_volumes(
    stack: Stack, files: ProjectFiles, deployed: Sequence[api.ServiceSpec]
) -> None:
    """Raise SwarmError if a one-off command would get another volume than its service has.

    The managers refuse this only for the service itself.
    """
    old_by_target = {
        (spec.annotations.name, clean_path(mount.target)): mount
        for spec in deployed
        for mount in spec.task.container.mounts
        if PATH_LABEL in mount.volume_labels
    }
    for spec, mount in stack.list_relative_mounts():
        service = spec.annotations.labels.get(ONE_OFF_OF_LABEL, "")
        old = old_by_target.get((service, clean_path(mount.target)))
        new, place = files.source_by_path[mount.source], stack.relative_paths[mount.source].place
        # A mount from a flag has no line. It may replace one of the file.
        if old and isinstance(new, PathVolume) and new.name != old.source and place.line:
            path = posixpath.join(old.volume_labels[PATH_LABEL], old.volume_subpath).rstrip("/")
            raise SwarmError(
                f"{place}: {stack.short_path(mount.source)} would be the volume {new.name}, but "
                f"{service} has its data in {old.source}. Write the path as "
                f"{escape_dollars(path)}."
            )


def _check_not_emptied(
    client: Client,
    stack: Stack,
    files: ProjectFiles,
    deployed: Sequence[api.ServiceSpec],
    choices: FileChoices,
) -> None:
    """Raise SwarmError if this checkout lacks all files of a deployed read-only folder."""
    olds = [spec for spec in deployed if spec.annotations.name in stack.names]
    allowed = stack.spell_patterns(choices.overwritten)
    for path, listing in files.listing_by_path.items():
        short = stack.short_path(path)
        if listing.is_copied or listing.is_file or listing.has_files or is_covered(short, allowed):
            continue
        sent = (
            name for spec in olds for name, _ in list_sent_files(spec) if is_inside(name, short)
        )
        images = sorted({image for spec in olds if (image := map_sent_images(spec).get(short))})
        if not all(map(is_placeholder, sent)) or (
            images and not find_equal(client, images, listing.entries)
        ):
            raise SwarmError(
                f"{short} is empty or missing, so its services would lose their files. Add them. "
                f"To empty the folder, {choices.suggest('--overwrite', [short])}."
            )


def _carry_untracked(
    stack: Stack, files: ProjectFiles, deployed: Sequence[api.ServiceSpec], choices: FileChoices
) -> None:
    """Raise SwarmError if a read-only folder lacks a deployed part that Git doesn't bring.

    A folder without Git takes over the deployed list of these parts.
    """
    olds = [spec for spec in deployed if spec.annotations.name in stack.names]
    allowed = stack.spell_patterns([*choices.overwritten, *stack.unsent_patterns])
    lost: list[str] = []
    for path, listing in files.listing_by_path.items():
        short = stack.short_path(path)
        if not listing.is_copied and (parts := list_untracked_parts(olds, short)):
            present, lacking = split_deployed(listing, parts)
            lost += (listing.move(name, short) for name in lacking)
            if listing.untracked is None:
                listing.untracked = present
    if lost := [path for path in lost if not is_covered(path, allowed)]:
        never = suggest_line(NEVER_SEND_KEY, stack.unsent_patterns, lost)
        raise SwarmError(
            f"Your project lacks {join_names(lost)}, which is deployed and which a plain Git clone "
            "doesn't have. Build or add it, or run `git submodule update --init --recursive`.\n"
            f"  To remove it from the services, {choices.suggest('--overwrite', lost)}.\n"
            f"  If no service needs it, {never}."
        )


def describe_files(
    stack: Stack, files: ProjectFiles, deployed: Iterable[api.ServiceSpec]
) -> Iterator[str]:
    """Yield a line for the paths that are sent for the first time, and one for new volumes.

    `deployed` are the stack's services before the deployment.
    """
    known = {stack.full_path(path) for path in list_sent_paths(deployed)}
    listings = files.listing_by_path
    new = {path: one for path, one in listings.items() if one.sizes and path not in known}
    if sent := {path: one for path, one in new.items() if path not in files.new_volumes}:
        sizes = [size for listing in sent.values() for size in listing.sizes]
        yield (
            f"Sending {join_names([*map(stack.short_path, sent)])} "
            f"({format_count(len(sizes), 'file')}, {human_size(sum(sizes), 3)})."
        )
    for is_absolute, reason in ((False, ""), (True, ", because no node has such a folder")):
        stored = [
            f"{stack.short_path(path)} in the volume {volume.name}"
            for path, volume in files.new_volumes.items()
            if is_absolute == (path in stack.absolute_paths and is_path_volume(volume.labels))
        ]
        if stored:
            yield f"Storing {join_names(stored)}{reason}."
    if copied := [path for path in new if path not in sent]:
        writers = sorted({*map(stack.find_writer, copied)})
        yield (
            f"Each deployment copies your edits of {join_names([*map(stack.short_path, copied)])}. "
            f"A writable mount ties {join_names(writers)} to the node of its volume. If a service "
            "only reads a path, add :ro to free it."
        )


def refuse_local_mounts(client: Client, spec: api.ServiceSpec, folder: str) -> None:
    """Raise SwarmError if `run` on a machine outside the cluster mounts a path in its `folder`.

    Manuals prepare a project with `run -v "$PWD/data:/data"`. The files would stay on some node.
    """
    binds = (one.source for one in spec.task.container.mounts if one.type == api.MOUNT_TYPE_BIND)
    paths = [
        path
        for path in binds
        if folder != "/" and is_inside(path, folder) and not is_system_path(path)
        if path not in SHARED_VOLUMES.value_in(spec)
    ]
    if paths and not _is_on_node(client):
        raise SwarmError(
            f"The container would get a node's {join_names(paths)}, and not this machine's. To use "
            "a project's files, run `swarmctl compose run --no-deps SERVICE`, with --entrypoint "
            "and --publish if needed. To use a node's path, list it in the label "
            f"{SHARED_VOLUMES.label}."
        )


def _is_on_node(client: Client) -> bool:
    if all(endpoint.is_unix for endpoint in client.endpoints):
        return True
    nodes = (view.node for view in client.nodes.list())
    return any(
        is_loopback(node.status.address) or node.description.hostname == socket.gethostname()
        for node in nodes
    )


def _find_imported(stack: Stack, written: str) -> str:
    """Return the absolute path for a value of `--import`, as the file or a shell writes it."""
    sources = {mount.source for spec in stack.services for mount in spec.task.container.mounts}
    uses = stack.absolute_paths | stack.relative_paths
    importable = {path for path in sources & uses.keys() if not is_system_path(path)}
    for path in (stack.full_path(written), os.path.normpath(Path.cwd() / written)):
        if written and any(is_inside(mounted, path) for mounted in importable):
            return path
    spelled = sorted(stack.spell_path(path, uses[path].anchor) for path in importable)
    known = join_names([*map(quote_path, spelled)])
    hint = f"Choose one of {known}." if known else "Leave out --import."
    raise SwarmError(f"Can't import {written}, because no selected service mounts it. {hint}")


def _list_folders(client: Client) -> Iterator[tuple[str, str]]:
    """Yield the path and hostname of each node's folder that holds data. Only admins see them."""
    try:
        for page in client.cluster.watch(api.WatchRequest(tables=[api.TABLE_DATASET])):
            for dataset in (event.object.dataset for event in page.events):
                paths = (one.name for one in dataset.volumes if is_folder(one.name))
                yield from ((path, dataset.hostname) for path in paths if dataset.node_id)
            if page.current:
                return
    except RefusedError:
        return  # The managers still refuse a deployment that would hide a folder's data.
