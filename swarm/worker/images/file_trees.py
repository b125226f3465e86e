"""Unpack the images that hold a project's files, and build folders from them.

Each layer is unpacked once, with numbers as its files' names. A task's folder consists of hard
links to these. swarm/model/images/file_trees.py describes the format. All functions block.
"""

from __future__ import annotations

import os
import shutil
import stat
import tarfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import IO, cast

from swarm.host.trees import remove_tree
from swarm.images.bounded_tar import BoundedTarFile
from swarm.images.layout import Layout, StoredImage
from swarm.images.room import check_room
from swarm.model.images.file_trees import TOP, Entry, check_tree, parse_entries, read_ids
from swarm.model.limits import TREE_ENTRIES_MAX, TREE_INDEX_BYTES_MAX
from swarm.worker.runtime.rootfs import resolve_inside, sync_file_system

_INDEX = "index.json"

# This maps each entry, parents first, to its unpacked file. Only regular files have one.
Tree = Mapping[Entry, Path]


def folder_of(layout: Layout) -> Path:
    """Return the folder of the unpacked layers, and of everything that links to their files."""
    return layout.directory / "files"


def read_tree(layout: Layout, image: StoredImage) -> Tree:
    """Unpack an image. Raise ValueError if it is invalid, or OSError."""
    # The node's users must not reach the files, whatever their modes are.
    folder_of(layout).mkdir(mode=0o700, exist_ok=True)
    tree: dict[Entry, Path] = {}
    for blob, ids in zip(image.layers, read_ids(image.config).values(), strict=True):
        folder = folder_of(layout) / blob
        if not folder.exists():
            _unpack_layer(layout.blob_path(blob), folder)
        entries = enumerate(parse_entries((folder / _INDEX).read_bytes()))
        tree |= {entry: folder / str(number) for number, entry in entries if entry.id in ids}
        if len(tree) > TREE_ENTRIES_MAX:
            raise ValueError(f"it has more than {TREE_ENTRIES_MAX} files")
    check_tree([*tree])
    return dict(sorted(tree.items(), key=lambda item: (item[0].path != TOP, item[0].path)))


def remove_unused(layout: Layout) -> None:
    """Delete the unpacked layers that no image has. Tasks keep their own links to the files."""
    for folder in folder_of(layout).glob("sha256:*"):
        if not layout.has_blob(folder.name):
            _discard(folder)


def _discard(folder: Path) -> None:
    # A crash must not leave a part of the layer under its name.
    remove_tree(trash := folder.with_name("old"))
    remove_tree(folder.rename(trash))


def _unpack_layer(blob: Path, folder: Path) -> None:
    remove_tree(fresh := folder.with_name("new"))
    try:
        with BoundedTarFile.open(blob, "r:") as tar:
            index = _open_member(tar, tar.next()).read(TREE_INDEX_BYTES_MAX)
            entries = parse_entries(index)
            check_room(fresh, blob.stat().st_size, "the project's files")
            (fresh / _INDEX).write_bytes(index)
            for number, entry in enumerate(entries):
                if stat.S_ISREG(entry.mode):
                    _unpack_file(tar, entry, fresh / str(number))
        sync_file_system(fresh)
        fresh.rename(folder)
    except tarfile.TarError as error:
        raise ValueError(f"a layer is damaged ({error})") from None
    finally:
        remove_tree(fresh)


def _unpack_file(tar: tarfile.TarFile, entry: Entry, path: Path) -> None:
    path.touch()
    if entry.size_bytes:
        source = _open_member(tar, member := tar.next())
        with path.open("wb") as file:
            shutil.copyfileobj(source, file)
        os.utime(path, (mtime := cast("tarfile.TarInfo", member).mtime % 2**32, mtime))
    set_metadata(path, entry)


def _open_member(tar: tarfile.TarFile, member: tarfile.TarInfo | None) -> IO[bytes]:
    # A sparse file could be much larger than its layer.
    if member is None or not member.isreg() or member.issparse():
        raise ValueError("a layer lacks a file")
    return cast("IO[bytes]", tar.extractfile(member))


def set_metadata(path: Path, entry: Entry) -> None:
    """Give a file or folder an entry's mode. Set its owner too if this process is root."""
    if os.geteuid() == 0:
        os.chown(path, entry.uid, entry.gid)
    path.chmod(stat.S_IMODE(entry.mode))


def link_tree(tree: Tree, top: Path, mount_points: Iterable[tuple[str, bool]]) -> Path:
    """Build a tree in the new folder `top`, and return the folder or its only file.

    `mount_points` are paths in the tree, with True for files. They are created if they are missing,
    because a runtime can't do that in a read-only folder. Raise OSError.
    """
    top.mkdir(parents=True)
    for entry, unpacked in tree.items():
        path = top / entry.path
        if stat.S_ISDIR(entry.mode):
            path.mkdir(exist_ok=True)
        elif stat.S_ISLNK(entry.mode):
            path.symlink_to(entry.content)
        else:
            path.hardlink_to(unpacked)
    for name, is_file in mount_points:
        path = resolve_inside(top, name)
        for folder in (*reversed(path.parents), *([] if is_file else [path])):
            if not folder.exists():
                folder.mkdir()
                folder.chmod(0o755)  # Set the mode regardless of the umask.
        if not path.exists():
            path.touch()
    for entry in reversed([*tree]):
        if stat.S_ISDIR(entry.mode):
            set_metadata(top / entry.path, entry)
    return top / next(iter(tree)).path
