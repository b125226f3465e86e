"""Reads a saved image as its containers would see it, without using our own code for images."""

from __future__ import annotations

import hashlib
import json
import posixpath
import tarfile
from pathlib import Path
from typing import IO

# Maps each absolute path and each setting's name to a description. Times are left out.
Contents = dict[str, object]

_SETTINGS = (
    *("Env", "Cmd", "Entrypoint", "WorkingDir", "User", "ExposedPorts", "Volumes", "Labels"),
    *("StopSignal", "Healthcheck", "Shell", "OnBuild"),
)
_WHITEOUT, _OPAQUE = ".wh.", ".wh..wh..opq"
_SHOWN_BYTES_MAX = 100


def read_contents(archive: Path) -> Contents:
    files: Contents = {}
    with tarfile.open(archive) as saved:
        (manifest,) = json.load(_open_member(saved, "manifest.json"))
        image = json.load(_open_member(saved, manifest["Config"]))
        for name in manifest["Layers"]:
            with tarfile.open(fileobj=_open_member(saved, name)) as layer:
                _apply_layer(files, layer)
    settings = {name: image["config"].get(name) or None for name in _SETTINGS}
    settings["WorkingDir"] = settings["WorkingDir"] or "/"
    return files | settings | {name: image.get(name) for name in ("os", "architecture", "author")}


def list_differences(actual: Contents, expected: Contents) -> list[str]:
    return [
        f"{key}: {actual.get(key)} instead of {expected.get(key)}"
        for key in sorted(actual | expected)
        if actual.get(key) != expected.get(key)
    ]


def _apply_layer(files: Contents, layer: tarfile.TarFile) -> None:
    """Remove the files that the layer hides, and add its own (OCI image spec, layer.md)."""
    added: Contents = {}
    hidden: list[str] = []
    for member in layer:
        path = posixpath.normpath(posixpath.join("/", member.name))
        folder, name = posixpath.split(path)
        if name == _OPAQUE:
            hidden.append(folder)
        elif name.startswith(_WHITEOUT):
            hidden.append(posixpath.join(folder, name.removeprefix(_WHITEOUT)))
        elif name:
            owner = f"{member.uid}:{member.gid}"
            added[path] = f"{member.mode & 0o7777:o} {owner} {_describe_data(layer, member)}"
            if not member.isdir():
                hidden.append(path)
    prefixes = tuple(posixpath.join(path, "") for path in hidden)
    for path in [path for path in files if f"{path}/".startswith(prefixes)]:
        del files[path]
    files.update(added)


def _describe_data(layer: tarfile.TarFile, member: tarfile.TarInfo) -> str:
    if member.isreg():
        data = _open_member(layer, member).read()
        return repr(data) if len(data) <= _SHOWN_BYTES_MAX else hashlib.sha256(data).hexdigest()
    if member.linkname:
        return f"{'symbolic' if member.issym() else 'hard'} link to {member.linkname}"
    return "folder" if member.isdir() else f"tar type {member.type.decode()}"


def _open_member(archive: tarfile.TarFile, member: str | tarfile.TarInfo) -> IO[bytes]:
    file = archive.extractfile(member)
    assert file is not None, f"{member} is not a file"
    return file
