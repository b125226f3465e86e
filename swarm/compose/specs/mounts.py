"""Converts a Compose service's volumes and tmpfs entries to mounts."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace

from swarm import api
from swarm.compose import tree
from swarm.compose.project import IN_HOME, IN_PROJECT, ON_NODE, MountedPath, Note, Project
from swarm.compose.specs.fields import Fields
from swarm.compose.specs.names import Names
from swarm.compose.tree import Scalar
from swarm.model.containers.templated_values import check_subpath
from swarm.model.docker import enum_names
from swarm.model.quantities import parse_bytes
from swarm.model.services import defaults
from swarm.model.services.settings import SHARED_VOLUMES
from swarm.model.stacks.project_files import is_files_image
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.volumes import apply_tmpfs_option, is_inside, is_named_volume

_SHM = "/dev/shm"  # noqa: S108 - a path in the container
# Docker has these mount types, but our runtimes don't. Without the mount, a task's data is lost.
_UNSUPPORTED_TYPES = ("cluster", "image", "npipe")
# A program doesn't miss these options of a mount.
_NEEDLESS_OPTION = re.compile(
    r"cached|consistent|delegated|defaults?|r?(bind|private)|exec|notmpcopyup"
    r"|(no|rel|strict)?(dir)?atime|async"
)
# Ignoring these options of a mount protects no less. A tmpfs has half of the memory by default.
_HARMLESS_OPTION = re.compile(r"r?(shared|slave)|U|suid|dev|sync|tmpcopyup|size=([5-9][0-9]|100)%")


def apply_mounts(
    container: api.ContainerSpec, fields: Fields, project: Project, names: Names, notes: list[Note]
) -> None:
    """Add the mounts for `volumes`, `tmpfs` and `shm_size`, or raise ComposeError."""
    for volume in fields.section_list("volumes"):
        kind, source = volume.node.get("type"), volume.node.get("source")
        # An exported stack has the images of its sent files.
        is_ours = isinstance(source, Scalar) and is_files_image(source.text)
        if isinstance(kind, Scalar) and kind.text in _UNSUPPORTED_TYPES and not is_ours:
            raise volume.unsupported("type", "Mount a named volume or a folder.", kind.text)
        container.mounts.append(_parse_mount(volume, project, names, notes))
    for line in fields.text_list("tmpfs"):
        container.mounts.append(_parse_tmpfs(line, fields, notes))
    size = fields.size_bytes("shm_size")
    if size and all(mount.target != _SHM for mount in container.mounts):
        shared = api.Mount(type=api.MOUNT_TYPE_TMPFS, target=_SHM, tmpfs_size_bytes=size)
        shared.tmpfs_mode = defaults.TMPFS_MODE
        container.mounts.append(shared)


def apply_volumes_from(
    container: api.ContainerSpec,
    fields: Fields,
    sources: Iterable[tuple[str, bool]],
    container_by_service: Mapping[str, api.ContainerSpec],
) -> None:
    """Add the folders and named volumes of the services in `Workflow.volumes_from`.

    A deployment adds their unnamed volumes, once it knows their images.
    """
    for service, is_read_only in sources:
        if service not in container_by_service:
            raise fields.error("volumes_from", f"names {service}, which isn't deployed with it")
        taken = {mount.target for mount in container.mounts}
        for mount in container_by_service[service].mounts:
            if mount.source and mount.target not in taken:
                container.mounts.append(mount)
                container.mounts[-1].read_only |= is_read_only


def find_mounted_paths(
    services: Mapping[str, tree.Mapping], folder: str, home: str
) -> tuple[dict[str, MountedPath], dict[str, MountedPath]]:
    """Return the paths that the file writes as relative ones, and the other paths.

    Both map a path's absolute form to its first use that may write, or else to its first use.
    """
    relative, absolute = dict[str, MountedPath](), dict[str, MountedPath]()
    for name, node in services.items():
        for volume in Fields(node, f"services.{name}").section_list("volumes"):
            source = volume.node.get("source")
            if not (isinstance(source, Scalar) and source.written_path):
                continue
            writer = "" if volume.boolean("read_only") else name
            use, found = MountedPath(source.place, writer, volume.text("target")), relative
            if source.written_path.startswith(("/", "~")):
                use, found = replace(use, anchor=_choose_anchor(source, folder, home)), absolute
            first = found.get(source.text, use)
            is_on_node = first.is_on_node or _asks_for_node(source.text, volume, node)
            chosen = use if use.writer and not first.writer else first
            found[source.text] = replace(chosen, is_on_node=is_on_node)
    return relative, absolute


def _choose_anchor(source: Scalar, folder: str, home: str) -> str:
    # The variables PWD and HOME have been replaced by now, so only the location tells.
    if source.written_path.startswith("~"):
        return IN_HOME
    anchor_by_top = {home: IN_HOME, folder: IN_PROJECT, "/": ON_NODE}
    return anchor_by_top[
        max((one for one in anchor_by_top if is_inside(source.text, one)), key=len)
    ]


def _asks_for_node(path: str, volume: Fields, service: tree.Mapping) -> bool:
    """Return True if a mount expects the path to exist, or its service chooses the nodes."""
    bind = volume.section("bind")
    if bind is None or not bind.boolean("create_host_path") or bind.text("propagation"):
        return True
    deploy = Fields(tree.as_mapping(service.get("deploy"), "deploy"), "deploy")
    placement = deploy.section("placement")
    shared = deploy.text_map("labels").get(SHARED_VOLUMES.label, "")
    return (
        "{{" in path
        or bool(placement and placement.text_list("constraints"))
        or deploy.text("mode").startswith("global")
        or path in SHARED_VOLUMES.parse(shared)
    )


def _parse_mount(volume: Fields, project: Project, names: Names, notes: list[Note]) -> api.Mount:
    kind = volume.one_of("type", enum_names.MOUNT_TYPE.by_name)
    for option in filter(None, volume.text("consistency").split(",")):
        if _HARMLESS_OPTION.fullmatch(option):
            notes.append(volume.note_ignored("consistency", item=f"the mount option {option}"))
        elif not _NEEDLESS_OPTION.fullmatch(option):
            remedy = "Remove it. For a read-only mount, write ro."
            raise volume.unsupported("", remedy, f"the option {option}")
    mount = api.Mount(
        source=volume.text("source"),
        target=volume.text("target"),
        read_only=bool(volume.boolean("read_only")),
    )
    mount.type = api.MOUNT_TYPE_VOLUME if kind is None else kind
    if not mount.target:
        raise volume.error("type", "needs a target")
    if (bind := volume.section("bind")) is not None:
        mount.bind_propagation = bind.text("propagation")
        mount.bind_create_source = bool(bind.boolean("create_host_path"))
    if (options := volume.section("volume")) is not None:
        mount.volume_no_copy = bool(options.boolean("nocopy"))
        mount.volume_subpath = options.text("subpath")
        try:
            check_subpath(mount)
        except ValueError as error:
            raise volume.error("volume", f"has an {error}") from None
    if (tmpfs := volume.section("tmpfs")) is not None:
        mount.tmpfs_size_bytes = tmpfs.size_bytes("size") or 0
        mount.tmpfs_mode = tmpfs.file_mode("mode") or 0
    if is_named_volume(mount):
        apply_volume(mount, project, names, notes)
    return mount


def apply_volume(mount: api.Mount, project: Project, names: Names, notes: list[Note]) -> None:
    """Give a mount the cluster-wide name and the settings of the declared volume it refers to."""
    name = mount.source
    fields = Fields(project.volumes[name], f"volumes.{name}")
    mount.source, is_external = names.of_resource(name, fields)
    mount.volume_driver = fields.text("driver")
    mount.volume_options.update(fields.text_map("driver_opts"))
    mount.volume_labels.update(fields.text_map("labels"))
    if not is_external:
        # `compose down --volumes` finds the stack's volumes by this label.
        mount.volume_labels[STACK_LABEL] = names.stack
    notes += fields.unread_notes({})


def _parse_tmpfs(line: str, fields: Fields, notes: list[Note]) -> api.Mount:
    """Parse a tmpfs entry of the form TARGET[:OPTION,…], or raise ComposeError."""
    target, _, options = line.partition(":")
    mount = api.Mount(type=api.MOUNT_TYPE_TMPFS, target=target)
    for option in filter(None, options.split(",")):
        key, _, value = option.partition("=")
        try:
            if key == "size" and not value.endswith("%"):
                mount.tmpfs_size_bytes = parse_bytes(value)
            elif key == "mode":
                mount.tmpfs_mode = int(value, 8)
            elif _HARMLESS_OPTION.fullmatch(option):
                notes.append(fields.note_ignored("tmpfs", item=f"the mount option {option}"))
            elif not (apply_tmpfs_option(mount, option) or _NEEDLESS_OPTION.fullmatch(option)):
                raise fields.unsupported("tmpfs", "Remove it, or set a size like 64m.", option)
        except ValueError:
            raise fields.error("tmpfs", f"has {option}, which is not a valid {key}") from None
    return mount
