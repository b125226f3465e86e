"""Parsers for the flags that describe mounts, such as `--mount` and `--tmpfs`.

Syntax and error messages follow opts/mount.go in docker/cli.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from swarm import api
from swarm.cli.framework.flags import parse_bool
from swarm.cli.service.values import comma_separated
from swarm.model.docker.json_values import ApiError
from swarm.model.docker.words import MOUNT_TYPE
from swarm.model.units import parse_bytes

_UNSUPPORTED_KEYS = (
    "bind-nonrecursive",
    "bind-recursive",
    "volume-subpath",
    "image-subpath",
    "tmpfs-opt",
)
_BOOL_KEYS = ("readonly", "ro", "volume-nocopy")
# A tmpfs mount always has these options, so naming them changes nothing.
_TMPFS_DEFAULTS = ("rw", "noexec", "nosuid", "nodev")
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
        setter = _SETTERS.get(key)
        if setter is None:
            raise ValueError(f"unexpected key '{key}' in '{field}'")
        try:
            setter(mount, value)
        except ApiError as error:
            raise ValueError(str(error)) from None
        except ValueError:
            raise ValueError(f"invalid value for {key}: {value}") from None
        prefixes += [prefix for prefix in _PREFIXES if key.startswith(prefix)]
    _check_mount(mount, prefixes)
    return mount


def parse_tmpfs(text: str) -> api.Mount:
    """Parse the TARGET[:OPTION,...] value of `run --tmpfs`, or raise ValueError."""
    target, _, options = text.partition(":")
    mount = api.Mount(type=api.MOUNT_TYPE_TMPFS, target=target)
    for option in filter(None, options.split(",")):
        key, _, value = option.partition("=")
        if option == "ro":
            mount.read_only = True
        elif key in ("size", "mode"):
            try:
                _SETTERS[f"tmpfs-{key}"](mount, value)
            except ValueError:
                raise ValueError(f"invalid value for {key}: {value}") from None
        elif option not in _TMPFS_DEFAULTS:
            raise ValueError(f"the option {option} is not supported yet")
    return mount


def _check_mount(mount: api.Mount, prefixes: list[str]) -> None:
    if not mount.target:
        raise ValueError("target is required")
    for prefix in prefixes:
        if _PREFIXES[prefix] != mount.type:
            kind = MOUNT_TYPE.name_of(mount.type)
            raise ValueError(f"cannot mix '{prefix}*' options with mount type '{kind}'")


def _set_type(mount: api.Mount, value: str) -> None:
    word = value.lower()
    if word in ("npipe", "cluster", "image"):
        raise ApiError(f"mount type {word} is not supported yet")
    mount.type = MOUNT_TYPE.value_of(word)


def _set_source(mount: api.Mount, value: str) -> None:
    is_relative = value == "." or value.startswith("./")
    mount.source = str(Path(value).absolute()) if is_relative else value


def _set_target(mount: api.Mount, value: str) -> None:
    mount.target = value


def _set_read_only(mount: api.Mount, value: str) -> None:
    mount.read_only = parse_bool(value)


def _set_propagation(mount: api.Mount, value: str) -> None:
    mount.bind_propagation = value.lower()


def _set_no_copy(mount: api.Mount, value: str) -> None:
    mount.volume_no_copy = parse_bool(value)


def _add_volume_label(mount: api.Mount, value: str) -> None:
    key, _, text = value.partition("=")
    if key:
        mount.volume_labels[key] = text


def _set_volume_driver(mount: api.Mount, value: str) -> None:
    mount.volume_driver = value


def _add_volume_option(mount: api.Mount, value: str) -> None:
    key, _, text = value.partition("=")
    if key:
        mount.volume_options[key] = text


def _set_tmpfs_size(mount: api.Mount, value: str) -> None:
    mount.tmpfs_size_bytes = parse_bytes(value)


def _set_tmpfs_mode(mount: api.Mount, value: str) -> None:
    mode = int(value, 8)
    if not 0 <= mode <= _MODE_MAX:
        raise ValueError(value)
    mount.tmpfs_mode = mode


def _ignore(mount: api.Mount, value: str) -> None:
    """`consistency` means something on Docker Desktop only."""


_SETTERS: dict[str, Callable[[api.Mount, str], None]] = {
    "type": _set_type,
    "source": _set_source,
    "src": _set_source,
    "target": _set_target,
    "dst": _set_target,
    "destination": _set_target,
    "readonly": _set_read_only,
    "ro": _set_read_only,
    "consistency": _ignore,
    "bind-propagation": _set_propagation,
    "volume-nocopy": _set_no_copy,
    "volume-label": _add_volume_label,
    "volume-driver": _set_volume_driver,
    "volume-opt": _add_volume_option,
    "tmpfs-size": _set_tmpfs_size,
    "tmpfs-mode": _set_tmpfs_mode,
}
