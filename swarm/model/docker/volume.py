"""Convert volumes to Docker's JSON format, adding the node that each is on."""

from __future__ import annotations

from swarm import api
from swarm.model.docker.json_values import Json, map_to_json, rfc3339_nano


def volume_to_json(volume: api.Volume) -> Json:
    return {
        "CreatedAt": rfc3339_nano(volume.created_at_ns) if volume.created_at_ns else "",
        "Driver": volume.driver,
        "Labels": map_to_json(volume.labels) or None,
        "Mountpoint": volume.mountpoint,
        "Name": volume.name,
        "Node": volume.hostname,
        "Options": map_to_json(volume.options) or None,
        "Scope": "local",
    }
