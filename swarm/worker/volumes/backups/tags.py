"""Where a backup's files are in a snapshot of restic, and what its tags say about them."""

from __future__ import annotations

import json
import re
import urllib.parse
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from swarm import api
from swarm.model.limits import DATASET_VOLUMES_MAX, LACKS_MAX
from swarm.model.volumes import clean_path, is_folder, is_inside
from swarm.worker.volumes.copying.passes import VolumeSize
from swarm.worker.volumes.sandbox import printable

# A backup has each volume by its name in VOLUMES, and each folder or file by its path in FOLDERS.
VOLUMES, FOLDERS = "/volumes", "/folders"
# restic gives this tag to a snapshot from which it has removed damaged files.
REPAIRED_TAG = "repaired"
_VOLUME_PATH = re.compile(rf"{VOLUMES}/([a-zA-Z0-9_][a-zA-Z0-9_.-]{{0,254}})")
BACKUP_ID = re.compile("[0-9a-f]{64}")
_SIZES = re.compile(r"(\d{1,18})/(\d{1,18})")
_NAME = re.compile("[a-zA-Z0-9][a-zA-Z0-9_.-]{0,254}")
_NUMBER = re.compile("[0-9]{1,18}")
_TEXT_LENGTH_MAX = 255


class StoredBackup(NamedTuple):
    backup: api.VolumeBackup
    size_by_volume: Mapping[str, VolumeSize]


def list_tags(backup: api.VolumeBackup, size_by_volume: Mapping[str, VolumeSize]) -> list[str]:
    """Return the tags from which `parse_backups` reads the backup again."""
    tags = [series_tag(backup), time_tag(backup), *_origin_tags(backup)]
    tags += (f"{_size_tag(name)}={size}/{used}" for name, (size, used) in size_by_volume.items())
    if backup.cluster_id:
        tags += (f"cluster={backup.cluster_id}", f"target={backup.target_name}")
    if backup.lacks:
        tags.append("lacks=" + "+".join(map(urllib.parse.quote, backup.lacks[:LACKS_MAX])))
    return tags


def stored_path(name: str) -> str:
    """Return the path that a volume or folder has in a backup."""
    return f"{FOLDERS}{name}" if is_folder(name) else f"{VOLUMES}/{name}"


def _parse_stored_path(path: str) -> str:
    """Return the name of the volume or folder at a path of a backup, or "" if it is invalid."""
    if volume := _VOLUME_PATH.fullmatch(path):
        return volume[1]
    name = path.removeprefix(FOLDERS)
    is_clean = name == clean_path(name) != "/" and name.isprintable()
    return name if name != path and is_clean and len(name) <= _TEXT_LENGTH_MAX else ""


def _size_tag(name: str) -> str:
    return f"bytes.{urllib.parse.quote(name)}"


def is_nested(path: str, paths: Iterable[str]) -> bool:
    return any(path != other and is_inside(path, other) for other in paths)


def add_sizes(size_by_volume: Mapping[str, VolumeSize]) -> int:
    outer = (name for name in size_by_volume if not is_nested(name, size_by_volume))
    return sum(size_by_volume[name].size_bytes for name in outer)


def series_tag(backup: api.VolumeBackup) -> str:
    return f"series={backup.series}"


def _origin_tags(backup: api.VolumeBackup) -> list[str]:
    owner = backup.owner
    value_by_tag = {
        "dataset": backup.dataset_id,
        "stack" if owner.is_stack else "service": owner.name,
        "replica": owner.service,
        "slot": owner.slot,
        "release": backup.release,
    }
    return [f"{tag}={value}" for tag, value in value_by_tag.items() if value]


def _parse_origin(value_by_tag: Mapping[str, str]) -> api.VolumeBackup:
    """Return what `_origin_tags` has written. An invalid value counts as missing."""
    names = {tag: value for tag, value in value_by_tag.items() if _NAME.fullmatch(value)}
    numbers = {tag: int(value) for tag, value in value_by_tag.items() if _NUMBER.fullmatch(value)}
    backup = api.VolumeBackup(
        dataset_id=names.get("dataset", ""), release=numbers.get("release", 0)
    )
    if name := names.get("stack") or names.get("service"):
        backup.owner.name, backup.owner.is_stack = name, "stack" in names
        if "replica" in names:
            backup.owner.service, backup.owner.slot = names["replica"], numbers.get("slot", 0)
    return backup


def time_tag(backup: api.VolumeBackup) -> str:
    return f"time={backup.taken_at_ns // 1_000_000_000}"


def parse_backups(listed: bytes) -> list[StoredBackup | None]:
    return [*map(parse_backup, json.loads(listed) or ())]


def parse_backup(shown: dict[str, Any]) -> StoredBackup | None:
    """Return None for a snapshot of restic that is invalid or holds no volumes."""
    tags: list[str] = shown.get("tags") or []
    value_by_tag = {name: value for name, _, value in (tag.partition("=") for tag in tags)}
    size_by_volume: dict[str, VolumeSize] = {}
    names = [*filter(None, map(_parse_stored_path, shown.get("paths") or ()))]
    if len(names) > DATASET_VOLUMES_MAX or len(tags) > 2 * DATASET_VOLUMES_MAX:
        return None
    tagged = (FOLDERS + urllib.parse.unquote(tag.removeprefix("bytes.")) for tag in value_by_tag)
    for name in (
        *names,
        *(one for one in map(_parse_stored_path, tagged) if is_nested(one, names)),
    ):
        sizes = _SIZES.fullmatch(value_by_tag.get(_size_tag(name), ""))
        size_by_volume[name] = VolumeSize(*map(int, sizes.groups() if sizes else ()))
    series = value_by_tag.get("series", "")
    try:
        backup = api.VolumeBackup(
            id=shown["id"],
            taken_at_ns=round(datetime.fromisoformat(shown["time"]).timestamp() * 1e6) * 1000,
            volumes=sorted(size_by_volume),
            size_bytes=add_sizes(size_by_volume),
            series=printable(series.encode())[:_TEXT_LENGTH_MAX],
            hostname=printable(shown.get("hostname", "").encode())[:_TEXT_LENGTH_MAX],
            cluster_id=printable(value_by_tag.get("cluster", "").encode())[:_TEXT_LENGTH_MAX],
            target_name=printable(value_by_tag.get("target", "").encode())[:_TEXT_LENGTH_MAX],
        )
    except ValueError:
        return None
    backup.MergeFrom(_parse_origin(value_by_tag))
    for quoted in filter(None, value_by_tag.get("lacks", "").split("+")[:LACKS_MAX]):
        backup.lacks.append(printable(urllib.parse.unquote_to_bytes(quoted))[:_TEXT_LENGTH_MAX])
    if REPAIRED_TAG in tags:
        backup.lacks.append("damaged files")
    is_valid = size_by_volume and BACKUP_ID.fullmatch(backup.id)
    return StoredBackup(backup, size_by_volume) if is_valid else None
