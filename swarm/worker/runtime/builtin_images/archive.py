"""Reproducible `docker save` archives for the small built-in images."""

from __future__ import annotations

import hashlib
import io
import json
import platform
import tarfile
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarm.model.images.architectures import go_architecture


@dataclass(frozen=True, slots=True)
class Entry:
    """A tar entry: a file if `data` is set, a symlink if `link` is set, or else a directory."""

    path: str
    data: bytes | None = None
    link: str = ""
    mode: int = 0o755


def write_archive(
    archive: Path, reference: str, entries: Sequence[Entry], config: dict[str, Any]
) -> None:
    """Write an archive that contains a single-layer image named `reference`."""
    layer = _build_layer(entries)
    layer_digest = hashlib.sha256(layer).hexdigest()
    content = json.dumps(
        {
            "architecture": go_architecture(platform.machine()),
            "os": "linux",
            "created": "1970-01-01T00:00:00Z",
            "config": config,
            "rootfs": {"type": "layers", "diff_ids": [f"sha256:{layer_digest}"]},
            "history": [{"created": "1970-01-01T00:00:00Z", "created_by": "swarm"}],
        },
        sort_keys=True,
    ).encode()
    write_images(archive, {reference: content}, [layer])


def write_images(
    archive: Path, config_by_reference: Mapping[str, bytes], layers: Iterable[bytes]
) -> None:
    """Write an archive of images whose configurations name these uncompressed layers."""
    manifest: list[dict[str, Any]] = []
    with tarfile.open(archive, "w") as tar:
        for reference, config in config_by_reference.items():
            name = f"{hashlib.sha256(config).hexdigest()}.json"
            diff_ids: list[str] = json.loads(config)["rootfs"]["diff_ids"]
            paths = [f"{diff_id.partition(':')[2]}/layer.tar" for diff_id in diff_ids]
            tags = [reference] if reference else []
            manifest.append({"Config": name, "RepoTags": tags, "Layers": paths})
            add_entry(tar, Entry(name, config, mode=0o644))
        for layer in dict.fromkeys(layers):
            folder = hashlib.sha256(layer).hexdigest()
            add_entry(tar, Entry(folder, mode=0o755))
            add_entry(tar, Entry(f"{folder}/layer.tar", layer, mode=0o644))
        add_entry(tar, Entry("manifest.json", json.dumps(manifest).encode(), mode=0o644))


def _build_layer(entries: Sequence[Entry]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.USTAR_FORMAT) as tar:
        for entry in entries:
            add_entry(tar, entry)
    return buffer.getvalue()


def add_entry(tar: tarfile.TarFile, entry: Entry) -> None:
    info = tarfile.TarInfo(entry.path)
    info.mode = entry.mode
    if entry.link:
        info.type, info.linkname = tarfile.SYMTYPE, entry.link
        tar.addfile(info)
    elif entry.data is None:
        info.type = tarfile.DIRTYPE
        tar.addfile(info)
    else:
        info.size = len(entry.data)
        tar.addfile(info, io.BytesIO(entry.data))
