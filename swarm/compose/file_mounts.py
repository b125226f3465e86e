"""Replaces the bind mounts of a project's relative paths with secrets and volumes."""

from __future__ import annotations

import stat
from collections.abc import Iterable, Iterator

from swarm import api
from swarm.compose.disk import Disk, Status
from swarm.compose.path_volumes import PathVolume
from swarm.compose.persistent_paths import NodePath
from swarm.compose.project_files import ProjectFiles
from swarm.compose.sent_files import Listing, merge_listings
from swarm.compose.stack import Stack
from swarm.model.containers.file_target import target_path
from swarm.model.messages import copy_with
from swarm.model.stacks.project_files import (
    PATH_LABEL,
    SENT_LABEL_PREFIX,
    move_path,
    sent_file_name,
)
from swarm.model.volumes import clean_path, is_inside

# Modes don't depend on the client's umask, so that all checkouts give the same spec.
_FILE_MODE, _PROGRAM_MODE, _FOLDER_MODE = 0o444, 0o555, 0o755


def apply_project_files(stack: Stack, files: ProjectFiles, disk: Disk) -> None:
    """Change the stack's specs, and add the secrets of its sent files. Raise OSError."""
    for spec in stack.services:
        _replace_mounts(spec, stack, files)
    used = {one.secret_name for spec in stack.services for one in spec.task.container.secrets}
    for path, status in merge_listings(files.listing_by_path.values()).files.items():
        short = stack.short_path(path)
        if (name := sent_file_name(stack.name, short)) in used:
            annotations = api.Annotations(name=name, labels={PATH_LABEL: short})
            data = disk.read_file(status.real_path)
            stack.secrets.append(api.SecretSpec(annotations=annotations, data=data))


def mount_volume(volume: PathVolume, target: str, *, read_only: bool = False) -> api.Mount:
    """Return a mount that hides the image's files and creates its folder, as a bind mount does."""
    return api.Mount(
        type=api.MOUNT_TYPE_VOLUME,
        source=volume.name,
        target=target,
        read_only=read_only,
        volume_labels=volume.labels,
        volume_no_copy=True,
        volume_subpath=volume.subpath,
        bind_create_source=bool(volume.subpath),
    )


def _replace_mounts(spec: api.ServiceSpec, stack: Stack, files: ProjectFiles) -> None:
    container = spec.task.container
    written = [copy_with(mount) for mount in container.mounts]
    targets = [clean_path(mount.target) for mount in written]
    targets += map(target_path, (*container.secrets, *container.configs))
    container.ClearField("mounts")
    for mount in written:
        if not stack.is_relative(mount):
            container.mounts.append(mount)
            continue
        top = clean_path(mount.target)
        covering = [target for target in targets if target != top and is_inside(target, top)]
        mounts, secrets = _convert_mount(mount, stack, files)
        container.mounts.extend(one for one in mounts if _is_visible(one.target, covering))
        container.secrets.extend(one for one in secrets if _is_visible(one.file.name, covering))
        if secrets:
            spec.annotations.labels[SENT_LABEL_PREFIX + top] = stack.short_path(mount.source)


def _is_visible(target: str, covering: Iterable[str]) -> bool:
    return not any(is_inside(target, other) for other in covering)


def _convert_mount(
    mount: api.Mount, stack: Stack, files: ProjectFiles
) -> tuple[list[api.Mount], list[api.SecretReference]]:
    """Return the mounts and secrets that together show what is at and below the mount's path."""
    source = files.source_by_path[mount.source]
    inner = [_mount_data(mount, path, data) for path, data in _list_inner(mount.source, files)]
    if not isinstance(source, Listing):
        return [_mount_data(mount, mount.source, source), *inner], []
    secrets = [
        api.SecretReference(
            secret_name=sent_file_name(stack.name, stack.short_path(path)),
            file=api.FileTarget(name=_target_of(mount, path), mode=_mode_of(status)),
        )
        for path, status in source.files.items()
    ]
    folders = [] if mount.source in source.files else [mount.source, *source.empty_folders]
    return [*(_mount_folder(_target_of(mount, path)) for path in folders), *inner], secrets


def _list_inner(top: str, files: ProjectFiles) -> Iterator[tuple[str, NodePath | PathVolume]]:
    """Yield the paths below `top` whose data is somewhere else than that of `top`."""
    outer = files.source_by_path[top]
    for path, data in files.data_by_path.items():
        if path == top or not is_inside(path, top):
            continue
        # A bind mount already shows the node's folders below it.
        shown = move_path(path, top, outer.source) if isinstance(outer, NodePath) else ""
        if data != NodePath(shown):
            yield path, data


def _mount_data(mount: api.Mount, path: str, source: NodePath | PathVolume) -> api.Mount:
    target = mount.target if path == mount.source else _target_of(mount, path)
    if isinstance(source, NodePath):
        return copy_with(mount, source=source.source, target=target)
    return mount_volume(source, target, read_only=mount.read_only)


def _mount_folder(target: str) -> api.Mount:
    """Return a mount that hides the image's files, and in which a write fails."""
    return api.Mount(
        type=api.MOUNT_TYPE_TMPFS, target=target, read_only=True, tmpfs_mode=_FOLDER_MODE
    )


def _target_of(mount: api.Mount, path: str) -> str:
    return move_path(path, mount.source, clean_path(mount.target))


def _mode_of(status: Status) -> int:
    return _PROGRAM_MODE if status.mode & stat.S_IXUSR else _FILE_MODE
