"""Convert file metadata to and from Docker's X-Docker-Container-Path-Stat HTTP header."""

from __future__ import annotations

import base64
import json
import stat
from datetime import datetime

from swarm import api
from swarm.model.docker.json_values import rfc3339_nano, to_base64
from swarm.model.time.durations import NS_PER_SECOND

PATH_STAT_HEADER = "X-Docker-Container-Path-Stat"
# Maps the file types of stat(2) to the bits of Go's fs.FileMode.
_GO_TYPES = {
    stat.S_IFDIR: 1 << 31,
    stat.S_IFLNK: 1 << 27,
    stat.S_IFCHR: 1 << 26 | 1 << 21,
    stat.S_IFBLK: 1 << 26,
    stat.S_IFIFO: 1 << 25,
    stat.S_IFSOCK: 1 << 24,
    stat.S_IFREG: 0,
}
_PERMISSIONS = 0o777


def path_stat_to_header(found: api.PathStat) -> str:
    shown = {
        "name": found.name,
        "size": found.size_bytes,
        "mode": _GO_TYPES.get(found.mode & 0o170000, 0) | found.mode & _PERMISSIONS,
        "mtime": rfc3339_nano(found.modified_at_ns),
        "linkTarget": found.link_target,
    }
    return to_base64(json.dumps(shown).encode())


def path_stat_from_header(header: str) -> api.PathStat:
    shown = json.loads(base64.b64decode(header))
    file_type = next(kind for kind, bits in _GO_TYPES.items() if shown["mode"] & bits == bits)
    modified_s = int(datetime.fromisoformat(shown["mtime"]).timestamp())
    return api.PathStat(
        name=shown["name"].replace("/", "."),  # Docker names the root "/", and we name it ".".
        size_bytes=shown["size"],
        mode=file_type | shown["mode"] & _PERMISSIONS,
        modified_at_ns=max(modified_s, 0) * NS_PER_SECOND,
        link_target=shown["linkTarget"],
    )
