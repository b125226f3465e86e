"""Rules about volumes that managers and agents share."""

from __future__ import annotations

import re
from collections.abc import Mapping

from swarm import api

# Volumes on these network or in-memory file systems don't tie a task to a node.
_NOT_ON_DISK = re.compile(
    r"nfs\d?|cifs|smb\w*|ceph|glusterfs|lustre|beegfs|afs|ocfs2|gfs2|9p|virtiofs|fuse\..*|tmpfs|ramfs"
)


def is_named_volume(mount: api.Mount) -> bool:
    return mount.type == api.MOUNT_TYPE_VOLUME and bool(mount.source)


def binds_folder(options: Mapping[str, str]) -> bool:
    """Return True if a volume with these driver options binds the node's folder `device`."""
    return options.get("type") in ("none", "bind") or "bind" in options.get("o", "").split(",")


def is_disk_file_system(kind: str) -> bool:
    """Return False for a network or in-memory file system, such as "nfs4" or "tmpfs"."""
    return not _NOT_ON_DISK.fullmatch(kind)
