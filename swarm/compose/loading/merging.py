"""Merges Compose files, following the "Merge" section of the specification.

Mappings merge key by key, and lists are concatenated. Commands are replaced, and so are items that
must be unique, such as ports and mount targets. `!reset` removes a value, and `!override` replaces
it without merging. Both tags stay in a result, because it may be merged over an earlier file.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Hashable
from dataclasses import replace

from swarm.compose.errors import ComposeError
from swarm.compose.tree import (
    OVERRIDE,
    RESET,
    Listing,
    Mapping,
    Node,
    Scalar,
    is_null,
    map_services,
    text_at,
)
from swarm.model.networks.ports import EVERY_IPV4_ADDRESS

_Path = tuple[str, ...]
SECTIONS = ("services", "volumes", "networks", "secrets", "configs")
# "*" stands for a name that the user has chosen.
SERVICE_PATH = ("services", "*")
_NAMED: frozenset[_Path] = frozenset(
    {(section,) for section in SECTIONS} | {(*SERVICE_PATH, "extra_hosts")}
)
_REPLACED: frozenset[_Path] = frozenset(
    (*SERVICE_PATH, *path)
    for path in (("command",), ("entrypoint",), ("healthcheck", "test"), ("extra_hosts", "*"))
)
# In these mappings, null is a value of its own. Elsewhere it leaves the earlier value as it is.
_PAIRS = frozenset({"annotations", "args", "environment", "labels", "ssh", "sysctls"})
# The values below these keys have several valid shapes, as have those below an x- key.
_OF_ANY_SHAPE = frozenset({"external", "gpus", "jobs", "models", "provider", "ulimits"})
_SHAPES = {Mapping: "a mapping", Listing: "a list", Scalar: "a single value"}


def merge(base: Mapping, over: Mapping, path: _Path = ()) -> Mapping:
    """Merge two Compose files, or their parts at `path`, with `over` taking precedence.

    Raise ComposeError if a key has a list in one of them and a mapping in the other, for example.
    """
    return _merge_mappings(base, over, path)


def strip_tags(tree: Mapping) -> Mapping:
    """Drop the values with !reset, and remove the tag !override."""
    entries = {key: _strip_node(one) for key, one in tree.entries.items() if one.tag != RESET}
    return Mapping(entries, tree.place, "", tree.keys)


def _strip_node(node: Node) -> Node:
    if isinstance(node, Mapping):
        return strip_tags(node)
    if isinstance(node, Listing):
        return Listing(tuple(map(_strip_node, node.items)), node.place)
    return replace(node, tag="") if node.tag else node


def without_repeats(tree: Mapping) -> Mapping:
    """Remove the repeated items of each service's lists. The last one takes the first's place."""

    def deduplicate_lists(_: str, service: Mapping) -> Mapping:
        entries = dict(service.entries)
        for key, identify in _IDENTITY_BY_LIST.items():
            if isinstance(listed := entries.get(key), Listing):
                items = {identify(item): item for item in listed}
                entries[key] = replace(listed, items=tuple(items.values()))
        return replace(service, entries=entries)

    return map_services(tree, deduplicate_lists)


def _merge_nodes(base: Node, over: Node, path: _Path) -> Node:
    if base.tag == RESET and not over.tag:
        return replace(over, tag=OVERRIDE)
    if over.tag or path in _REPLACED:
        return over
    if is_null(over):
        return over if _PAIRS.intersection(path[-2:-1]) else base
    if isinstance(base, Mapping) and isinstance(over, Mapping):
        is_logging = path == (*SERVICE_PATH, "logging")
        if is_logging and len({text_at(one, "driver") for one in (base, over)} - {""}) > 1:
            return replace(over, tag=base.tag)
        return _merge_mappings(base, over, path)
    if isinstance(base, Listing) and isinstance(over, Listing):
        return replace(over, items=_merge_items(base, over, path), tag=base.tag)
    if is_null(base) or type(base) is type(over):
        return over
    if any(key in _OF_ANY_SHAPE or key.startswith("x-") for key in path):
        return over
    # The schema sees only the result, so it would miss a mistake in the earlier file.
    raise ComposeError(
        over.place,
        f"{path[-1]} is {_SHAPES[type(over)]} here, but {_SHAPES[type(base)]} in "
        f"{base.place}. Correct one of them.",
    )


def _merge_mappings(base: Mapping, over: Mapping, path: _Path) -> Mapping:
    entries, keys = dict(base.entries), dict(base.keys)
    for key, value in over.entries.items():
        known, step = entries.get(key), "*" if path in _NAMED else key
        entries[key] = value if known is None else _merge_nodes(known, value, (*path, step))
        if entries[key] is not known:
            keys[key] = over.place_of(key)
    return Mapping(entries, over.place, base.tag, keys)


def _merge_items(base: Listing, over: Listing, path: _Path) -> tuple[Node, ...]:
    if path == ("networks", "*", "ipam", "config"):
        return _merge_subnets(base, over, path)
    if path[:-1] == SERVICE_PATH and path[-1] in _IDENTITY_BY_LIST:
        return (*base, *over)  # `without_repeats` lets the later item win.
    seen = set(map(_freeze, base))
    return (*base, *(item for item in over if _freeze(item) not in seen))


def _merge_subnets(base: Listing, over: Listing, path: _Path) -> tuple[Node, ...]:
    """Return the later file's subnets, each with the earlier file's settings for it."""
    earlier = {text_at(item, "subnet"): item for item in base}
    pairs = ((earlier.get(text_at(item, "subnet")), item) for item in over)
    return tuple(
        _merge_nodes(known, item, (*path, "*")) if known else item for known, item in pairs
    )


def _freeze(node: Node) -> Hashable:
    """Return a value that is equal for nodes with the same content."""
    if isinstance(node, Mapping):
        return frozenset((key, _freeze(value)) for key, value in node.entries.items())
    return tuple(map(_freeze, node)) if isinstance(node, Listing) else node.text


def identify_port(port: Node) -> Hashable:
    address = text_at(port, "host_ip") or EVERY_IPV4_ADDRESS
    protocol = text_at(port, "protocol").lower() or "tcp"
    return address, text_at(port, "published"), text_at(port, "target"), protocol


def _identify_mount(folder: str) -> Callable[[Node], Hashable]:
    """Return a function that gives a mount's path in the container. `folder` is its default."""

    def identify(mount: Node) -> Hashable:
        target = text_at(mount, "target") or text_at(mount, "source")
        return posixpath.normpath(posixpath.join(folder, target))

    return identify


def _identify_device(device: Node) -> Hashable:
    if isinstance(device, Scalar):
        # The second part of HOST:PATH:PERMISSIONS may be missing.
        parts = device.text.split(":")
        return parts[1] if parts[1:] and parts[1].startswith("/") else parts[0]
    return text_at(device, "target") or text_at(device, "source")


def _identify_tmpfs(mount: Node) -> Hashable:
    return mount.text.partition(":")[0] if isinstance(mount, Scalar) else _freeze(mount)


# Maps a service's lists to the function that says which of their items mean the same thing.
_IDENTITY_BY_LIST: dict[str, Callable[[Node], Hashable]] = {
    "configs": _identify_mount("/"),
    "devices": _identify_device,
    "env_file": lambda file: text_at(file, "path"),
    "ports": identify_port,
    "secrets": _identify_mount("/run/secrets"),
    "tmpfs": _identify_tmpfs,
    "volumes": _identify_mount("/"),
    **dict.fromkeys(("cap_add", "cap_drop", "dns", "dns_opt", "dns_search"), _freeze),
    **dict.fromkeys(("expose", "links", "profiles"), _freeze),
}
