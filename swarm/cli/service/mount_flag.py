"""Parsers for the flags that describe mounts, which are `--mount` and `--volume`.

Syntax and error messages follow opts/mount.go in docker/cli.
"""

from __future__ import annotations

import os
from pathlib import Path

from swarm import api
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.flags import parse_bool
from swarm.cli.service.values import comma_separated
from swarm.model.docker.enum_names import MOUNT_TYPE
from swarm.model.docker.json_values import ApiError
from swarm.model.docker.mounts import parse_volume, set_tmpfs_value

_UNSUPPORTED_KEYS = (
    "bind-nonrecursive",
    "bind-recursive",
    "image-subpath",
    "tmpfs-opt",
)
_BOOL_KEYS = ("readonly", "ro", "volume-nocopy", "bind-create-src")
_PREFIXES = {
    "bind-": api.MOUNT_TYPE_BIND,
    "volume-": api.MOUNT_TYPE_VOLUME,
    "tmpfs-": api.MOUNT_TYPE_TMPFS,
}


def parse_mount(text: str) -> api.Mount:
    """Parse a mount such as "type=bind,source=/a,target=/b,readonly", or raise ValueError."""
    mount = api.Mount(type=api.MOUNT_TYPE_VOLUME)
    prefixes: list[str] = []
    for field in comma_separated(text):
        key, equals, value = field.partition("=")
        if key in _UNSUPPORTED_KEYS:
            raise ValueError(f"{key} is not supported yet")
        if not equals:
            if key not in _BOOL_KEYS:
                raise ValueError(f"invalid field '{field}' must be a key=value pair")
            value = "true"
        try:
            is_known = _set_option(mount, key, value)
        except ApiError as error:
            raise ValueError(str(error)) from None
        except ValueError:
            raise ValueError(f"invalid value for {key}: {value}") from None
        if not is_known:
            raise ValueError(f"unexpected key '{key}' in '{field}'")
        prefixes += [prefix for prefix in _PREFIXES if key.startswith(prefix)]
    _check_mount(mount, prefixes)
    return mount


def parse_volume_flag(text: str) -> api.Mount:
    """Parse the value of --volume, whose source may be a relative path. Raise CliError."""
    source, colon, rest = text.partition(":")
    if colon and source.startswith("."):
        source = os.path.abspath(source)  # noqa: PTH100 - a Path keeps its ".."
    try:
        return parse_volume(source + colon + rest)
    except ApiError as error:
        raise CliError(str(error), EXIT_USAGE) from None


def _check_mount(mount: api.Mount, prefixes: list[str]) -> None:
    if not mount.target:
        raise ValueError("target is required")
    for prefix in prefixes:
        if _PREFIXES[prefix] != mount.type:
            kind = MOUNT_TYPE.name_of(mount.type)
            raise ValueError(f"cannot mix '{prefix}*' options with mount type '{kind}'")


def _set_option(mount: api.Mount, key: str, value: str) -> bool:
    """Apply one KEY=VALUE option to a mount. Return False if the key is unknown."""
    match key:
        case "type":
            if value.lower() in ("npipe", "cluster", "image"):
                raise ApiError(f"mount type {value.lower()} is not supported yet")
            mount.type = MOUNT_TYPE.value_of(value.lower())
        case "source" | "src":
            is_relative = value == "." or value.startswith("./")
            mount.source = str(Path(value).absolute()) if is_relative else value
        case "target" | "dst" | "destination":
            mount.target = value
        case "readonly" | "ro":
            mount.read_only = parse_bool(value)
        case "consistency":
            pass  # This option only has an effect on Docker Desktop.
        case "bind-propagation":
            mount.bind_propagation = value.lower()
        case "bind-create-src":
            mount.bind_create_source = parse_bool(value)
        case "volume-nocopy":
            mount.volume_no_copy = parse_bool(value)
        case "volume-subpath":
            mount.volume_subpath = value
        case "volume-driver":
            mount.volume_driver = value
        case "volume-label" | "volume-opt":
            entries = mount.volume_labels if key == "volume-label" else mount.volume_options
            name, _, text = value.partition("=")
            if name:
                entries[name] = text
        case "tmpfs-size" | "tmpfs-mode":
            set_tmpfs_value(mount, key.removeprefix("tmpfs-"), value)
        case _:
            return False
    return True
