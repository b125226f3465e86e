"""Rewrites Compose's alternative syntaxes into one canonical long form.

The rest of the package only has to handle the long form. Paths are made absolute here, because each
file's paths may be relative to a different folder. No schema has checked the file yet, so a form
leaves a value of the wrong type as it is.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterator
from dataclasses import replace

from swarm.compose.errors import ComposeError, Place
from swarm.compose.loading.short_forms import port_mapping, volume_mapping
from swarm.compose.tree import Listing, Mapping, Node, Scalar, as_mapping, as_text, is_null
from swarm.model.images.reference import IMAGE_CONTEXT, REMOTE_CONTEXT
from swarm.model.volumes import binds_folder

# This prefix makes a service's image the additional context of a build.
SERVICE_CONTEXT = "service:"
_Form = Callable[[Node], Node]


def to_canonical(tree: Mapping, folder: str, home: str) -> Mapping:
    """Return the file in canonical form, with paths resolved against `folder`.

    Raise ComposeError for an invalid short form.
    """
    paths = _Paths(folder, home)
    named_file = _map_entries(_map_keys({"file": paths.make_absolute, "labels": _as_pairs}))
    sections: dict[str, _Form] = {
        "services": _map_entries(_service_form(paths)),
        "secrets": named_file,
        "configs": named_file,
        "volumes": _map_entries(_map_keys({"labels": _as_pairs})),
        "networks": _map_entries(_map_keys({"labels": _as_pairs})),
        "include": _includes_form(paths),
        "version": _number_as_text,
    }
    return _apply_forms(tree, sections)


def with_defaults(tree: Mapping, folder: str, home: str) -> Mapping:
    """Fill in the values of a merged project that depend on keys from several files."""
    paths = _Paths(folder, home)
    sections: dict[str, _Form] = {
        "services": _map_entries(_map_keys({"build": _default_context(paths)})),
        "volumes": _map_entries(_map_keys({"driver_opts": _device_form(paths)})),
    }
    return _apply_forms(tree, sections)


class _Paths:
    def __init__(self, folder: str, home: str) -> None:
        self._folder = folder
        self._home = home

    def make_absolute(self, node: Node) -> Node:
        """Make the path in a YAML node absolute. Return non-string nodes unchanged."""
        if not isinstance(node, Scalar) or not isinstance(node.value, str) or not node.value:
            return node
        return replace(node, value=self.resolve_path(node.value), written_path=node.value)

    def resolve_path(self, path: str) -> str:
        if path == "~" or path.startswith("~/"):
            return posixpath.normpath(self._home + path[1:])
        return posixpath.normpath(posixpath.join(self._folder, path))

    def local_file(self, node: Node) -> Node:
        """Resolve the path of a Compose file. Raise ComposeError if it is a URL."""
        if isinstance(node, Scalar) and _is_url(node.text):
            url = re.sub("(?<=//)[^/]*@", "", node.text, count=1)  # The login may have a password.
            raise ComposeError(
                node.place, f"{url}: Compose files can only be read from this machine"
            )
        return self.make_absolute(node)

    def build_context(self, node: Node) -> Node:
        """Resolve the path of a build context, unless it is a URL or names a service."""
        text = node.text if isinstance(node, Scalar) else ""
        is_named = text.startswith((SERVICE_CONTEXT, IMAGE_CONTEXT))
        return node if is_named or REMOTE_CONTEXT.match(text) else self.make_absolute(node)

    def ssh_keys(self, node: Node) -> Node:
        """Resolve the paths in an `ssh` entry. Commas separate them, and an agent has none."""
        if not isinstance(node, Scalar) or not isinstance(node.value, str) or not node.value:
            return node
        return replace(node, value=",".join(map(self.resolve_path, node.value.split(","))))


def _is_url(path: str) -> bool:
    return "://" in path or path.startswith("git@")


def _map_entries(one: _Form) -> _Form:
    """Return a form that applies `one` to each definition of a section. Null counts as empty."""

    def expand_entry(value: Node) -> Node:
        return one(Mapping({}, value.place) if is_null(value) and not value.tag else value)

    return lambda node: _map_values(node, expand_entry)


def _map_values(node: Node, one: _Form) -> Node:
    """Apply a form to each value of a mapping, and keep other nodes."""
    return (
        _apply_forms(node, dict.fromkeys(node.entries, one)) if isinstance(node, Mapping) else node
    )


def _map_keys(forms: dict[str, _Form]) -> _Form:
    """Return a form that applies the form of each key to a mapping, and keeps other nodes."""
    return lambda node: _apply_forms(node, forms) if isinstance(node, Mapping) else node


def _apply_forms(node: Mapping, forms: dict[str, _Form]) -> Mapping:
    entries = {
        key: forms[key](value) if key in forms else value for key, value in node.entries.items()
    }
    return replace(node, entries=entries)


def _as_pairs(node: Node) -> Node:
    """Convert a list of NAME=VALUE entries to a mapping. A bare NAME maps to null.

    A number whose spelling would be lost becomes a string. Docker turns version 1.10 into "1.1".
    """
    if not isinstance(node, Listing):
        return _map_values(node, _keep_spelling)
    entries: dict[str, Node] = {}
    for item in _list_words(node, "NAME=VALUE"):
        name, equals, value = item.text.partition("=")
        entries[name] = replace(item, value=value if equals else None, spelling="")
    return Mapping(entries, node.place, node.tag)


def _list_words(node: Listing, form: str) -> Iterator[Scalar]:
    """Yield a list's items. Raise ComposeError for one that isn't a string in this form."""
    for item in node:
        if not isinstance(item, Scalar) or not isinstance(item.value, str):
            reason = f"each entry of this list must be a string. Write {form}."
            raise ComposeError(item.place, reason)
        yield item


def _number_as_text(node: Node) -> Node:
    if isinstance(node, Scalar) and node.spelling:
        return Scalar(node.spelling, node.place, node.tag)
    return node


def _keep_spelling(node: Node) -> Node:
    is_changed = isinstance(node, Scalar) and node.spelling != node.text
    return _number_as_text(node) if is_changed else node


def _as_list(node: Node) -> Node:
    """Wrap a single scalar in a list."""
    if isinstance(node, Scalar) and node.value is not None:
        return Listing((replace(node, tag=""),), node.place, node.tag)
    return node


def _names_form(empty: Callable[[Place], Node]) -> _Form:
    """Return a function that converts a list of names to a mapping with default values."""

    def form(node: Node) -> Node:
        if not isinstance(node, Listing):
            return node
        entries = {i.text: empty(i.place) for i in _list_words(node, "only a name")}
        return Mapping(entries, node.place, node.tag)

    return form


def _started_condition(place: Place) -> Node:
    """Return a dependency's settings. As in Docker, they replace those of an earlier file."""
    entries = {"condition": Scalar("service_started", place), "required": Scalar(True, place)}
    return Mapping(dict[str, Node](entries), place)


def _expand_hosts(node: Node) -> Node:
    """Convert NAME=IP or NAME:IP entries to a mapping from names to lists of addresses."""
    if not isinstance(node, Listing):
        return _map_values(node, _as_list)
    addresses_by_name: dict[str, list[Node]] = {}
    for item in _list_words(node, "NAME=IP"):
        separator = "=" if "=" in item.text else ":"
        name, found, address = item.text.partition(separator)
        if not found or not name or not address:
            raise ComposeError(item.place, f"invalid host {item.text}. Write NAME=IP.")
        addresses_by_name.setdefault(name, []).append(replace(item, value=address.strip("[]")))
    entries = {name: Listing(tuple(one), one[-1].place) for name, one in addresses_by_name.items()}
    return Mapping(dict[str, Node](entries), node.place, node.tag)


def _expand_port(item: Node) -> Node:
    return port_mapping(item.text, item.place) if isinstance(item, Scalar) else item


def _volumes_form(paths: _Paths) -> _Form:
    def expand_item(item: Node) -> Node:
        is_short = isinstance(item, Scalar) and isinstance(item.value, str)
        mount = volume_mapping(as_text(item, "volumes"), item.place) if is_short else item
        if not isinstance(mount, Mapping):
            return mount
        kind, source = mount.get("type"), mount.get("source")
        if source is not None and isinstance(kind, Scalar) and kind.value == "bind":
            return mount.with_key("source", paths.make_absolute(source))
        return mount

    return _map_items(expand_item)


def _expand_sources(node: Node) -> Node:
    """Expand each bare secret or config name to a mapping with a `source` key."""
    return _map_items(
        lambda item: Mapping({"source": item}, item.place) if isinstance(item, Scalar) else item
    )(node)


def _env_files(paths: _Paths) -> _Form:
    def expand_item(item: Node) -> Node:
        if isinstance(item, Mapping):
            return _apply_forms(item, {"path": paths.make_absolute})
        return Mapping({"path": paths.make_absolute(item)}, item.place)

    return lambda node: _map_items(expand_item)(_as_list(node))


def _map_items(one: _Form) -> _Form:
    def form(node: Node) -> Node:
        if not isinstance(node, Listing):
            return node
        return replace(node, items=tuple(one(item) for item in node))

    return form


def _build_form(paths: _Paths) -> _Form:
    forms: dict[str, _Form] = {
        "context": paths.build_context,
        "args": _as_pairs,
        "labels": _as_pairs,
        "additional_contexts": lambda node: _map_entries(paths.build_context)(_as_pairs(node)),
        "ssh": lambda node: _map_values(_as_pairs(node), paths.ssh_keys),
        "extra_hosts": _expand_hosts,
        "secrets": _expand_sources,
    }

    def form(node: Node) -> Node:
        if isinstance(node, Scalar) and node.value is not None:
            node = Mapping({"context": node}, node.place, node.tag)
        return _map_keys(forms)(node)

    return form


def _default_context(paths: _Paths) -> _Form:
    def form(build: Node) -> Node:
        if not isinstance(build, Mapping):
            return build
        context = build.get("context") or Scalar("", build.place)
        if not isinstance(context, Scalar) or context.text:
            return build
        return build.with_key("context", paths.make_absolute(replace(context, value=".")))

    return form


def _extends_form(paths: _Paths) -> _Form:
    def form(node: Node) -> Node:
        if isinstance(node, Scalar) and node.value is not None:
            return Mapping({"service": node}, node.place)
        return _map_keys({"file": paths.local_file})(node)

    return form


def _service_form(paths: _Paths) -> _Form:
    return _map_keys(
        {
            "annotations": _as_pairs,
            "build": _build_form(paths),
            "configs": _expand_sources,
            "depends_on": _names_form(_started_condition),
            "deploy": _map_keys({"labels": _as_pairs}),
            "dns": _as_list,
            "dns_search": _as_list,
            "env_file": _env_files(paths),
            "environment": _as_pairs,
            "extends": _extends_form(paths),
            "extra_hosts": _expand_hosts,
            "label_file": lambda node: _map_items(paths.make_absolute)(_as_list(node)),
            "labels": _as_pairs,
            "networks": _names_form(lambda place: Scalar(None, place)),
            "ports": _map_items(_expand_port),
            "secrets": _expand_sources,
            "sysctls": _as_pairs,
            "tmpfs": _as_list,
            "volumes": _volumes_form(paths),
        },
    )


def _device_form(paths: _Paths) -> _Form:
    def resolve_device(options: Node) -> Node:
        if not isinstance(options, Mapping):
            return options
        texts = {key: one.text for key, one in options.entries.items() if isinstance(one, Scalar)}
        if binds_folder(texts) and not texts.get("device", "").startswith("{{"):
            return _apply_forms(options, {"device": paths.make_absolute})
        return options

    return resolve_device


def _includes_form(paths: _Paths) -> _Form:
    def expand_item(item: Node) -> Node:
        if isinstance(item, Scalar):
            item = Mapping({"path": item}, item.place)
        listed = _apply_forms(as_mapping(item, "include"), {"path": _as_list, "env_file": _as_list})
        return _apply_forms(
            listed,
            {
                "path": _map_items(paths.local_file),
                "env_file": _map_items(paths.make_absolute),
                "project_directory": paths.make_absolute,
            },
        )

    return _map_items(expand_item)
