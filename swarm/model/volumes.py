"""Rules about volumes that managers and agents share."""

from __future__ import annotations

from swarm import api


def is_named_volume(mount: api.Mount) -> bool:
    return mount.type == api.MOUNT_TYPE_VOLUME and bool(mount.source)
