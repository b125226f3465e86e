"""Validate container settings that may contain templates, such as the hostname.

Managers check the value that the user typed, and nodes check it again after expanding the template.
Every function raises ValueError for an invalid value.
"""

import posixpath
import re

from swarm import api
from swarm.model.volumes import is_named_volume

_HOSTNAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_.-]*[a-zA-Z0-9])?")
# Linux imposes these limits in sethostname(2) and execve(2).
_HOSTNAME_LENGTH_MAX = 64
_VARIABLE_BYTES_MAX = 128 * 1024 - 1


def check_hostname(hostname: str) -> None:
    if len(hostname) > _HOSTNAME_LENGTH_MAX:
        raise ValueError(
            f"invalid hostname {hostname!r}: it has {len(hostname)} characters, "
            f"and Linux allows {_HOSTNAME_LENGTH_MAX}"
        )
    if not _HOSTNAME.fullmatch(hostname):
        raise ValueError(
            f"invalid hostname {hostname!r}: use letters, digits, and '-', '_' or '.' between them"
        )


def check_variable(entry: str) -> None:
    name, equals, _ = entry.partition("=")
    if not name or "\0" in entry:
        raise ValueError(f"invalid environment variable '{name}{equals}…': write NAME=VALUE")
    size = len(entry.encode())
    if size > _VARIABLE_BYTES_MAX:
        raise ValueError(
            f"environment variable {name} has {size} bytes, and Linux allows {_VARIABLE_BYTES_MAX}"
        )


def check_mount_target(target: str) -> None:
    if not target.startswith("/"):
        raise ValueError(
            f"invalid mount target {target!r}: it must be an absolute path in the container"
        )
    if not target.strip("/"):
        raise ValueError("invalid mount target '/': mount on a folder below it")


def check_bind_source(source: str) -> None:
    if not source.startswith("/"):
        raise ValueError(
            f"invalid bind mount source {source!r}: it must be an absolute path on the node"
        )


def check_subpath(mount: api.Mount) -> None:
    subpath = mount.volume_subpath
    if subpath and not is_named_volume(mount):
        raise ValueError(f"invalid subpath {subpath!r}: only a volume with a name can have one")
    if subpath.startswith("/") or "\0" in subpath or _leads_up(subpath):
        raise ValueError(f"invalid subpath {subpath!r}: it must be a relative path in the volume")


def _leads_up(path: str) -> bool:
    return posixpath.normpath(path).partition("/")[0] == ".."
