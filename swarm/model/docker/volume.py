"""Convert volumes to Docker's JSON format, adding the node and the last backup of each."""

from __future__ import annotations

from swarm import api
from swarm.model.docker.json_values import Json, map_to_json, rfc3339_nano


def volume_to_json(volume: api.Volume) -> Json:
    backup = {"Backup": _backup_to_json(volume.backup)} if volume.HasField("backup") else {}
    return backup | {
        "CreatedAt": _time_to_json(volume.created_at_ns),
        "Driver": volume.driver,
        "Labels": map_to_json(volume.labels) or None,
        "Mountpoint": volume.mountpoint,
        "Name": volume.name,
        "Node": volume.hostname,
        "Options": map_to_json(volume.options) or None,
        "Scope": "local",
    }


def _backup_to_json(status: api.BackupStatus) -> Json:
    return {
        "Target": status.target_name,
        "Repository": status.repository,
        "ID": status.last.id,
        "TakenAt": _time_to_json(status.last.taken_at_ns),
        "Size": status.last.size_bytes,
        "AttemptedAt": _time_to_json(status.attempted_at_ns),
        "Error": status.error,
        "Warning": status.warning,
        "CheckedAt": _time_to_json(status.checked_at_ns),
    }


def _time_to_json(unix_ns: int) -> str:
    return rfc3339_nano(unix_ns) if unix_ns else ""
