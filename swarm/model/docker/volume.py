"""Convert volumes to Docker's JSON format, adding the node and the last backup of each."""

from __future__ import annotations

from swarm import api
from swarm.model.docker.json_values import Json, map_to_json, rfc3339_nano


def volume_to_json(volume: api.Volume) -> Json:
    coverage = volume.coverage
    has_backups = coverage.last_target or coverage.planned_target or coverage.problem
    backup = {"Backup": _backup_to_json(coverage)} if has_backups else {}
    standby = {"Standby": _standby_to_json(volume.standby)} if volume.HasField("standby") else {}
    return (
        backup
        | standby
        | {
            "CreatedAt": _time_to_json(volume.created_at_ns),
            "Driver": volume.driver,
            "Labels": map_to_json(volume.labels) or None,
            "Mountpoint": volume.mountpoint,
            "Name": volume.name,
            "Node": volume.hostname,
            "Options": map_to_json(volume.options) or None,
            "Scope": "local",
        }
    )


def _backup_to_json(coverage: api.Coverage) -> Json:
    return {
        "Target": coverage.last_target,
        "Repository": coverage.owner.name,
        "ID": coverage.last.id,
        "TakenAt": _time_to_json(coverage.last.taken_at_ns),
        "Size": coverage.last.size_bytes,
        "IsRecent": coverage.is_recent,
        "PlannedTarget": coverage.planned_target,
        "Error": "" if coverage.is_warning else coverage.problem,
        "Warning": coverage.problem if coverage.is_warning else "",
    }


def _standby_to_json(standby: api.StandbyView) -> Json:
    return {
        "Node": standby.hostname,
        "CopyAge": standby.copy_age_ns if standby.HasField("copy_age_ns") else None,
        "Failover": standby.mode,
        "IsFailingOver": standby.is_failing_over,
        "Warning": standby.problem,
    }


def _time_to_json(unix_ns: int) -> str:
    return rfc3339_nano(unix_ns) if unix_ns else ""
