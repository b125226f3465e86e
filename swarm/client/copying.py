"""Copy files between this machine and a container, a volume or a backup, as `docker cp` does.

If the target is a folder, the source is copied into it. Otherwise the copy gets the target's name.
A source that ends with "/." stands for the content of that folder.
"""

from __future__ import annotations

import os
import posixpath
import stat
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path

from swarm import api
from swarm.client.archives import describe_tree, send_archive
from swarm.client.client import Client, FilePlace
from swarm.client.errors import NotFoundError, SwarmError
from swarm.host.chunks import open_chunks
from swarm.host.whole_files import link_atomic
from swarm.images.tar_streams import read_plain_tar
from swarm.images.whole_tar import WholeFilesTar


def copy_in(
    client: Client,
    place: FilePlace,
    source: str,
    target: str,
    *,
    follow_link: bool = False,
    keep_owner: bool = False,
) -> None:
    """Copy a local file or folder into a container or a volume. Raise SwarmError if the copy fails.

    With `follow_link`, copy the file that `source` links to. Unless `keep_owner` is set, the copies
    belong to root in a container. In a volume, they get the owners that it already has.
    """
    local = os.path.realpath(source) if follow_link else source
    try:
        mode = os.lstat(local).st_mode
        # Only a folder can take this copy, so a question about the target would be a wasted call.
        needs_folder = target.endswith("/") and not stat.S_ISDIR(mode)
        target, target_mode = (
            (target, stat.S_IFDIR) if needs_folder else _find_target(client, place, target)
        )
        folder, name = _choose_place(source, mode, target, target_mode)
        # "link/" and "link/." name the linked folder, but Path drops these endings.
        top = Path(local).resolve() if local.endswith(("/", "/.")) else Path(local)
        members = describe_tree(top, name, whole_seconds=True)  # `docker cp` does the same.
        try:
            send_archive(client, place, folder, members, keep_owner=keep_owner)
        except SwarmError:
            if needs_folder and find_path(client, place, target) is None:
                raise SwarmError(f"no such directory: {target}") from None
            raise
    except EOFError:
        raise SwarmError(f"cannot copy {source}: a file has shrunk during the copy") from None
    except OSError as error:
        raise SwarmError(f"cannot copy {error.filename or source}: {error.strerror}") from None


def _find_target(client: Client, place: FilePlace, target: str) -> tuple[str, int | None]:
    """Return the path to which `target` leads, and its `st_mode` if it exists."""
    existing = find_path(client, place, target)
    if existing is not None and existing.link_target:
        target = existing.link_target
        existing = find_path(client, place, target)
    return target, existing.mode if existing is not None else None


def copy_out(
    client: Client,
    place: FilePlace,
    source: str,
    target: str,
    *,
    follow_link: bool = False,
    keep_owner: bool = False,
) -> None:
    """Copy a file or folder out of a container or a volume. Raise SwarmError if the copy fails.

    With `follow_link`, copy the file that `source` links to. The copies belong to the calling user,
    unless `keep_owner` is set.
    """
    linked = client.tasks.stat_path(place, source).link_target if follow_link else ""
    found, chunks = client.tasks.read_files(place, linked or source)
    _unpack(chunks, source, target, found, keep_owner=keep_owner)


def copy_from_backup(
    client: Client,
    request: api.ReadBackupRequest,
    target: str,
    on_source: Callable[[api.VolumeBackup], object] = lambda _: None,
    *,
    keep_owner: bool = False,
) -> None:
    """Copy a file or folder out of a backup or a snapshot, by the rules of `copy_out`."""
    chunks = client.backups.read(request, on_source)
    _unpack(chunks, request.path, target, None, keep_owner=keep_owner)


def _unpack(
    chunks: Iterator[bytes],
    source: str,
    target: str,
    found: api.PathStat | None,
    *,
    keep_owner: bool,
) -> None:
    """Unpack an archive that may be hostile. Without `found`, its first entry is the source."""
    try:
        with read_plain_tar(WholeFilesTar, open_chunks(chunks)) as archive:
            found = found or _describe_first(archive)
            target_mode = Path(target).stat().st_mode if Path(target).exists() else None
            folder, name = _choose_place(source, found.mode, target, target_mode)
            top = Path(folder).resolve(strict=True) / name
            # Disable tarfile's own safety filter, because `_relocate` applies stricter checks.
            archive.extraction_filter = lambda member, _: member
            members = (_relocate(m, found.name, top, keep_owner=keep_owner) for m in archive)
            archive.extractall("/", _make_links(members), numeric_owner=True)  # noqa: S202
        # Drain the stream, because an incomplete archive is only reported by the call's final
        # status.
        for _ in chunks:
            pass
    except (OSError, tarfile.TarError) as error:
        why = getattr(error, "strerror", None) or error
        raise SwarmError(f"cannot copy to {target}: {why}") from None


def _describe_first(archive: tarfile.TarFile) -> api.PathStat:
    if (first := next(iter(archive), None)) is None:
        raise tarfile.ReadError("the archive is empty")
    name = posixpath.normpath(first.name).lstrip("/")
    return api.PathStat(name=name, mode=stat.S_IFDIR if first.isdir() else stat.S_IFREG)


def find_path(client: Client, place: FilePlace, path: str) -> api.PathStat | None:
    """Return the metadata of a path, or None if it is missing."""
    try:
        return client.tasks.stat_path(place, path)
    except NotFoundError:
        return None


def _choose_place(
    source: str, source_mode: int, target: str, target_mode: int | None
) -> tuple[str, str]:
    """Return the destination folder and file name for a copy.

    `target_mode` is the target's `st_mode`, or None if the target doesn't exist.
    """
    is_folder = stat.S_ISDIR(source_mode)
    if target_mode is not None and stat.S_ISDIR(target_mode):
        name = posixpath.basename(source.rstrip("/"))
        return target, "." if name in ("", "..") else name
    if target_mode is not None and is_folder:
        raise SwarmError(f"cannot copy a directory to the file {target}")
    if target.endswith("/") and not is_folder:
        raise SwarmError(f"no such directory: {target}")
    folder, name = posixpath.split(target.rstrip("/"))
    return folder or ".", name


def _relocate(
    member: tarfile.TarInfo, top_name: str, top: Path, *, keep_owner: bool
) -> tarfile.TarInfo:
    """Rewrite an archive entry's path to be under `top`. Raise SwarmError if it would escape."""
    prefix = posixpath.normpath(f"/{top_name.lstrip('/')}").rstrip("/") + "/"

    # This runs for each file, and pathlib would take longer than the system calls.
    def place(name: str) -> str:
        whole = posixpath.normpath(f"/{name.lstrip('/')}").rstrip("/") + "/"
        path, is_inside = str(top), whole.startswith(prefix)
        for part in whole.removeprefix(prefix).split("/")[:-1]:
            # Reject any path that passes through a symlink, even one that points inside `top`. A
            # later archive entry could redirect that symlink.
            is_inside = is_inside and not os.path.islink(path)  # noqa: PTH114
            path += f"/{part}"
        if not is_inside:
            raise SwarmError(f"The archive has the file {name}, which is outside of {top}.")
        return path

    path = place(member.name)
    if member.isdev() and not member.isfifo():
        member.type = tarfile.REGTYPE  # A container must not create devices on this machine.
    if member.islnk():
        member.linkname = place(member.linkname)
    elif (old := Path(path)).is_symlink() or (not member.isreg() and old.is_file()):
        old.unlink()
    member.name = path.lstrip("/")
    if not keep_owner:
        member.uid, member.gid = os.geteuid(), os.getegid()
        member.mode &= ~(stat.S_ISUID | stat.S_ISGID)
    return member


def _make_links(members: Iterator[tarfile.TarInfo]) -> Iterator[tarfile.TarInfo]:
    """Create the archive's hard links and symlinks directly, and yield all other entries.

    Leaving links to tarfile is unsafe. If it fails to create a link, it extracts the entry that the
    link refers to instead, which can make it follow a symlink.
    """
    for member in members:
        path = f"/{member.name}"
        if member.islnk():
            link_atomic(member.linkname, path)
        elif member.issym():
            Path(path).symlink_to(member.linkname)
            if os.geteuid() == 0:
                os.lchown(path, member.uid, member.gid)
        else:
            yield member
