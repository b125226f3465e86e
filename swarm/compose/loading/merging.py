"""Merges Compose files, following the "Merge" section of the specification.

Mappings merge key by key, and lists are concatenated. Commands are replaced, and so are items that
must be unique, such as ports and mount targets. `!reset` removes a value, and `!override` replaces
it without merging.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from swarm.compose.tree import OVERRIDE, RESET, Listing, Mapping, Node, Scalar, map_services

_Path = tuple[str, ...]
SERVICE_PATH = ("services", "*")
# Values at these paths are replaced instead of merged. "*" matches any user-defined name.
_REPLACED: frozenset[_Path] = frozenset(
    {
        ("services", "*", "command"),
        ("services", "*", "entrypoint"),
        ("services", "*", "healthcheck", "test"),
        ("services", "*", "extra_hosts", "*"),
    }
)
_UNIQUE: dict[_Path, tuple[str, ...]] = {
    ("services", "*", "ports"): ("host_ip", "target", "published", "protocol"),
    ("services", "*", "volumes"): ("target",),
    ("services", "*", "secrets"): ("target", "source"),
    ("services", "*", "configs"): ("target", "source"),
    ("services", "*", "env_file"): ("path",),
}
# These lists are treated as sets, so duplicates are dropped.
_SETS = frozenset(
    {"cap_add", "cap_drop", "devices", "dns", "dns_opt", "dns_search", "expose", "links"}
    | {"profiles", "tmpfs"}
)
_NAMED: frozenset[_Path] = frozenset(
    {("services",), ("services", "*", "extra_hosts"), ("services", "*", "ulimits")}
)


def merge(base: Mapping, over: Mapping, path: _Path = ()) -> Mapping:
    """Merge two Compose files, or their parts at `path`, with `over` taking precedence."""
    merged = _merge_nodes(base, over, path)
    assert isinstance(merged, Mapping), "two mappings merge into one"
    return merged


def without_repeats(tree: Mapping) -> Mapping:
    """Deduplicate each service's lists. For duplicate ports and mounts, the last one wins."""
    return map_services(tree, lambda _, service: _deduplicate_lists(service))


def _deduplicate_lists(service: Mapping) -> Mapping:
    entries = dict(service.entries)
    for key, value in entries.items():
        path = ("services", "*", key)
        if not isinstance(value, Listing):
            continue
        if path in _UNIQUE:
            entries[key] = replace(value, items=_unique_items(value, _UNIQUE[path]))
        elif key in _SETS:
            words = {item.text if isinstance(item, Scalar) else id(item): item for item in value}
            entries[key] = replace(value, items=tuple(words.values()))
    return replace(service, entries=entries)


def strip_tags(node: Node) -> Node:
    """Drop values tagged !reset, and strip any remaining !override tags."""
    if isinstance(node, Mapping):
        entries = {k: strip_tags(v) for k, v in node.entries.items() if v.tag != RESET}
        return replace(node, entries=entries, tag="")
    if isinstance(node, Listing):
        items = tuple(strip_tags(item) for item in node if item.tag != RESET)
        return replace(node, items=items, tag="")
    return replace(node, tag="")


def _merge_nodes(base: Node, over: Node, path: _Path) -> Node:
    if over.tag == OVERRIDE or path in _REPLACED:
        return over
    if isinstance(base, Mapping) and isinstance(over, Mapping):
        if path == ("services", "*", "logging") and _scalars_differ(
            base.get("driver"), over.get("driver")
        ):
            return over
        return _merge_mappings(base, over, path)
    if isinstance(base, Listing) and isinstance(over, Listing):
        return _merge_lists(base, over, path)
    if isinstance(over, Scalar) and over.value is None and path[-1:] != ("*",):
        # A null value doesn't override an earlier mapping or list.
        return over if isinstance(base, Scalar) else base
    return over


def _scalars_differ(one: Node | None, other: Node | None) -> bool:
    if not isinstance(one, Scalar) or not isinstance(other, Scalar):
        return False
    return one.value != other.value


def _merge_mappings(base: Mapping, over: Mapping, path: _Path) -> Mapping:
    entries = dict(base.entries)
    keys = dict(base.keys)
    for key, value in over.entries.items():
        step = "*" if path in _NAMED else key
        if value.tag == RESET:
            entries.pop(key, None)
            continue
        known = entries.get(key)
        # If the earlier value is missing or tagged !reset, there is nothing to merge with.
        if known is None or known.tag == RESET:
            entries[key] = value
        else:
            entries[key] = _merge_nodes(known, value, (*path, step))
        keys[key] = over.place_of(key)
    return Mapping(entries, over.place, base.tag, keys)


def _merge_lists(base: Listing, over: Listing, path: _Path) -> Listing:
    if path in _UNIQUE:
        items = _unique_items((*base, *over), _UNIQUE[path])
        return replace(over, items=items, tag=base.tag)
    joined = list(base.items)
    seen = {item.value for item in base if isinstance(item, Scalar)}
    joined += [item for item in over if not isinstance(item, Scalar) or item.value not in seen]
    return replace(over, items=tuple(joined), tag=base.tag)


def _unique_items(items: Iterable[Node], keys: tuple[str, ...]) -> tuple[Node, ...]:
    return tuple({_item_key(item, keys): item for item in items}.values())


def _item_key(item: Node, keys: tuple[str, ...]) -> object:
    if not isinstance(item, Mapping):
        return item.value if isinstance(item, Scalar) else id(item)
    if keys == ("target", "source"):
        # A secret or config is identified by its target, which defaults to its source.
        value = item.get("target") or item.get("source")
        return value.text if isinstance(value, Scalar) else id(item)
    text_by_key = {key: one.text for key in keys if isinstance(one := item.get(key), Scalar)}
    # A port's short form always gets a protocol, but its long form may leave that out.
    text_by_key.setdefault("protocol", "tcp")
    return tuple(text_by_key.get(key, "") for key in keys)
