"""Parse Docker's short forms of mounts, which its flags and its API share."""

from __future__ import annotations

from swarm import api
from swarm.model.docker.json_values import ApiError
from swarm.model.quantities import parse_bytes
from swarm.model.volumes import apply_tmpfs_option

# "cached", "consistent" and "delegated" only have an effect on Docker Desktop.
_VOLUME_OPTIONS = {"ro", "rw", "cached", "consistent", "delegated"}
PROPAGATIONS = {"private", "rprivate", "shared", "rshared", "slave", "rslave"}
_MODE_MAX = 0o7777


def parse_tmpfs(text: str) -> api.Mount:
    """Parse the TARGET[:OPTION,...] value of `run --tmpfs`, or raise ApiError."""
    target, _, options = text.partition(":")
    mount = api.Mount(type=api.MOUNT_TYPE_TMPFS, target=target)
    for option in filter(None, options.split(",")):
        key, _, value = option.partition("=")
        if key in ("size", "mode"):
            try:
                set_tmpfs_value(mount, key, value)
            except ValueError:
                raise ApiError(f"invalid value for {key}: {value}") from None
        elif not apply_tmpfs_option(mount, option):
            raise ApiError(f"the option {option} is not supported yet")
    return mount


def set_tmpfs_value(mount: api.Mount, key: str, value: str) -> None:
    """Set the "size" or the "mode" of a tmpfs. Raise ValueError if the value is invalid."""
    if key == "size":
        mount.tmpfs_size_bytes = parse_bytes(value)
        return
    mount.tmpfs_mode = int(value, 8)
    if mount.tmpfs_mode > _MODE_MAX:
        raise ValueError(value)


def parse_volume(text: str) -> api.Mount:
    """Parse the [SOURCE:]TARGET[:ro] value of --volume, or raise ApiError."""
    parts = text.split(":")
    source, target = ("", parts[0]) if len(parts) == 1 else (parts[0], parts[1])
    options = set(parts[2].split(",") if len(parts) > 2 else ())
    is_bind = source.startswith("/")
    known = _VOLUME_OPTIONS | (PROPAGATIONS if is_bind else {"nocopy"})
    if len(parts) > 3 or not target.startswith("/") or options - known:
        raise ApiError(f"invalid volume specification: '{text}': SOURCE:TARGET[:ro]")
    return api.Mount(
        type=api.MOUNT_TYPE_BIND if is_bind else api.MOUNT_TYPE_VOLUME,
        source=source,
        target=target,
        read_only="ro" in options,
        bind_propagation=next(iter(options & PROPAGATIONS), ""),
        bind_create_source=is_bind,
        volume_no_copy="nocopy" in options,
    )
