"""Makes the mounts below a read-only bind read-only too. Docker does so only since version 25."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from swarm import api
from swarm.worker.runtime.mounts import HostMount, read_host_mounts

# The kernel's own mounts and those of containers come and go, and a missing source fails a start.
_VOLATILE_FOLDERS = ("/proc", "/sys", "/dev", "/run", "/var/lib/docker", "/var/lib/containers")
# Docker may be denied access to a FUSE mount, or would have to wait for an automatic one.
_SKIPPED_FILE_SYSTEMS = ("overlay", "nsfs", "autofs", "fuse", "squashfs")


def list_read_only_submounts(mounts: Sequence[api.Mount]) -> list[api.Mount]:
    """Return a read-only bind for each of the machine's mounts below a read-only bind."""
    targets = {Path(mount.target) for mount in mounts}
    found: list[api.Mount] = []
    for mount in filter(_needs_submounts, mounts):
        source, target = Path(os.path.realpath(mount.source)), Path(mount.target)
        for below in read_host_mounts().values():
            if source not in below.point.parents or not _is_lasting(below):
                continue
            inside = target / below.point.relative_to(source)
            # Another mount of the task may cover this place.
            if next(path for path in (inside, *inside.parents) if path in targets) == target:
                found.append(
                    api.Mount(
                        type=mount.type, source=str(below.point), target=str(inside), read_only=True
                    )
                )
    return found


def _needs_submounts(mount: api.Mount) -> bool:
    # A mount that follows the machine's mounts must not keep a removed disk busy.
    is_private = mount.bind_propagation in ("", "private", "rprivate")
    return mount.type == api.MOUNT_TYPE_BIND and mount.read_only and is_private


def _is_lasting(mount: HostMount) -> bool:
    return (
        mount.file_system.partition(".")[0] not in _SKIPPED_FILE_SYSTEMS
        and not any(map(mount.point.is_relative_to, _VOLATILE_FOLDERS))
        # A later mount on a parent folder can hide a mount.
        and os.path.lexists(mount.point)
    )
