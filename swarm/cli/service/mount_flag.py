"""Parsers for the flags that describe mounts, such as `--mount` and `--tmpfs`.

Syntax and error messages follow opts/mount.go in docker/cli.
"""

from __future__ import annotations

import os
import pathlib

from swarm import api
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.flags import parse_bool
from swarm.cli.service.values import comma_separated
from swarm.model.docker.enum_names import MOUNT_TYPE
from swarm.model.docker.json_values import ApiError
from swarm.model.units import parse_bytes
from swarm.model.volumes import apply_tmpfs_option

_UNSUPPORTED_KEYS = (
    "bind-nonrecursive",
    "bind-recursive",
    "volume-subpath",
    "image-subpath",
    "tmpfs-opt",
)
_BOOL_KEYS = ("readonly", "ro", "volume-nocopy", "bind-create-src")
# "cached", "consistent" and "delegated" only have an effect on Docker Desktop.
_VOLUME_OPTIONS = {"ro", "rw", "cached", "consistent", "delegated"}
_PROPAGATIONS = {"private", "rprivate", "shared", "rshared", "slave", "rslave"}
_MODE_MAX = 0o7777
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


def parse_tmpfs(text: str) -> api.Mount:
    """Parse the TARGET[:OPTION,...] value of `run --tmpfs`, or raise ValueError."""
    target, _, options = text.partition(":")
    mount = api.Mount(type=api.MOUNT_TYPE_TMPFS, target=target)
    for option in filter(None, options.split(",")):
        key, _, value = option.partition("=")
        if key in ("size", "mode"):
            try:
                _set_option(mount, f"tmpfs-{key}", value)
            except ValueError:
                raise ValueError(f"invalid value for {key}: {value}") from None
        elif not apply_tmpfs_option(mount, option):
            raise ValueError(f"the option {option} is not supported yet")
    return mount


def parse_volume(text: str) -> api.Mount:
    """Parse the [SOURCE:]TARGET[:ro] value of --volume, or raise CliError."""
    parts = text.split(":")
    source, target = ("", parts[0]) if len(parts) == 1 else (parts[0], parts[1])
    options = set(parts[2].split(",") if len(parts) > 2 else ())
    if source.startswith("."):
        source = os.path.abspath(source)  # noqa: PTH100 - a Path keeps its ".."
    is_bind = source.startswith("/")
    known = _VOLUME_OPTIONS | (_PROPAGATIONS if is_bind else {"nocopy"})
    if len(parts) > 3 or not target.startswith("/") or options - known:
        raise CliError(f"invalid volume specification: '{text}': SOURCE:TARGET[:ro]", EXIT_USAGE)
    return api.Mount(
        type=api.MOUNT_TYPE_BIND if is_bind else api.MOUNT_TYPE_VOLUME,
        source=source,
        target=target,
        read_only="ro" in options,
        bind_propagation=next(iter(options & _PROPAGATIONS), ""),
        bind_create_source=is_bind,
        volume_no_copy="nocopy" in options,
    )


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
            mount.source = str(pathlib.Path(value).absolute()) if is_relative else value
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
        case "volume-driver":
            mount.volume_driver = value
        case "volume-label" | "volume-opt":
            entries = mount.volume_labels if key == "volume-label" else mount.volume_options
            name, _, text = value.partition("=")
            if name:
                entries[name] = text
        case "tmpfs-size":
            mount.tmpfs_size_bytes = parse_bytes(value)
        case "tmpfs-mode":
            mount.tmpfs_mode = int(value, 8)
            if mount.tmpfs_mode > _MODE_MAX:
                raise ValueError(value)
        case _:
            return False
    return True
