"""The filters of every noun, such as `--filter label=team=shop`, in one table.

An object must match every key. It matches a key if it matches one of the key's values, or all of
them if the row says `every`. These are Docker's rules.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from types import MappingProxyType
from typing import Any, NamedTuple

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.container_lookup import get_container
from swarm.model.docker import events, network
from swarm.model.docker.enum_names import NODE_ROLE, PROTOCOL, TASK_STATE
from swarm.model.docker.task_status import desired_state
from swarm.model.images.reference import display_image
from swarm.model.networks.networks import BRIDGE, PREDEFINED
from swarm.model.services.containers import STATES, Container
from swarm.model.services.modes import mode_name
from swarm.model.services.tasks import container_name_of
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.model.time.times import parse_time

# Maps each key to its values, as in {"label": ["team=shop"]}.
Filters = Mapping[str, Sequence[str]]
NO_FILTERS: Filters = MappingProxyType({})


@dataclass(frozen=True)
class Filter:
    """One key. `parse` turns a text into the value with which `test` compares each object."""

    test: Callable[[Any, Any], object]
    parse: Callable[[Client, str], object] = lambda _, text: text
    every: bool = False


class Prunable(NamedTuple):
    """The object that the filters of a prune test."""

    created_at_ns: int
    labels: Mapping[str, str]


class NamedImage(NamedTuple):
    """The object that the filters of images test. An untagged image has an empty name."""

    image: api.Image
    name: str


def matcher(client: Client, noun: str, filters: Filters) -> Callable[[Any], bool]:
    """Return a function that says if an object matches the filters.

    `noun` is a key of `FILTERS`. Raise SwarmError if a filter's key or value is invalid.
    """
    row = FILTERS[noun]
    wanted: list[tuple[Filter, list[object]]] = []
    for key, texts in filters.items():
        if key not in row:
            raise SwarmError(f"invalid filter '{key}': choose from {', '.join(sorted(row))}")
        if key == "until" and len(texts) > 1:
            raise SwarmError("more than one until filter specified")
        values: list[object] = []
        for text in texts:
            try:
                values.append(row[key].parse(client, text))
            except ValueError as error:
                raise SwarmError(f"Invalid {key} filter: '{text}'. {error}") from None
        wanted += [(row[key], values)] if values else []
    return lambda item: all(
        (all if one.every else any)(one.test(item, value) for value in values)
        for one, values in wanted
    )


def parse_moment(flag: str, text: str | None) -> int:
    """Parse a time such as "42m" into Unix nanoseconds, or 0 if empty. Errors name `flag`."""
    try:
        return parse_time(flag, text, time.time_ns())
    except ValueError as error:
        raise SwarmError(str(error)) from None


def _equal(field: Callable[[Any], object]) -> Filter:
    return Filter(lambda item, text: field(item) == text)


def _prefix(field: Callable[[Any], str]) -> Filter:
    return Filter(lambda item, text: field(item).startswith(text))


def _pattern(field: Callable[[Any], str]) -> Filter:
    return Filter(lambda item, text: _matches_name(field(item), text))


def _label(labels: Callable[[Any], Mapping[str, str]]) -> Filter:
    return Filter(lambda item, text: _has_label(labels(item), text), every=True)


def _choice(field: Callable[[Any], str], choices: Collection[str]) -> Filter:
    return Filter(lambda item, word: field(item) == word, lambda _, text: _choose(text, choices))


def _flag(field: Callable[[Any], bool]) -> Filter:
    return Filter(lambda item, wanted: field(item) == wanted, lambda _, text: _parse_bool(text))


def _ports(field: Callable[[api.PortConfig], int]) -> Filter:
    """Return a filter for a container's ports, with values such as "80" or "80-90/udp"."""

    def parse(_: Client, text: str) -> tuple[range, str]:
        numbers, _slash, protocol = text.partition("/")
        first, _dash, last = numbers.partition("-")
        return range(_parse_number(first), _parse_number(last or first) + 1), protocol or "tcp"

    def test(container: Container, wanted: tuple[range, str]) -> bool:
        ports = (p for p in container.ports if PROTOCOL.name_of(p.protocol) == wanted[1])
        return any(field(port) in wanted[0] for port in ports)

    return Filter(test, parse)


def _choose(text: str, choices: Collection[str]) -> str:
    if text.lower() not in choices:
        raise ValueError(f"Choose from {', '.join(choices)}.")
    return text.lower()


def _parse_bool(text: str) -> bool:
    return _choose(text, ("true", "false", "1", "0")) in ("true", "1")


def _parse_number(text: str) -> int:
    if not (text.isascii() and text.isdigit()):
        raise ValueError("It must be a whole number.")
    return int(text)


def _parse_until(_: Client, text: str) -> int:
    if not text:
        raise SwarmError('invalid value for "until": it is empty')
    return parse_moment("until", text)


def _is_on_network(container: Container, text: str) -> bool:
    joined = network.list_references(container.task) if container.task else []
    return (text == BRIDGE and not container.spec.task.networks) or any(
        text == one.network_name or one.network_id.startswith(text)
        for one in (*container.spec.task.networks, *joined)
    )


def _parse_dangling(client: Client, text: str) -> tuple[bool, set[str]]:
    """Return whether unused networks are wanted, and the ids of those that are in use."""
    wanted, services = _parse_bool(text), client.services.list()
    used = ((*view.spec.task.networks, *view.service.connections) for view in services)
    used_ids = {reference.network_id for references in used for reference in references}
    return wanted, used_ids | set(PREDEFINED)


def _parse_ancestor(client: Client, text: str) -> tuple[str, str | None]:
    """Return an image's short name, and its digest if the cluster has the image."""
    with suppress(NotFoundError):
        return display_image(text), client.images.get(text).image.id
    return display_image(text), None


def _runs_image(container: Container, wanted: tuple[str, str | None]) -> bool:
    image = container.spec.task.container.image
    return display_image(image) == wanted[0] or image.partition("@")[2] == wanted[1]


def _container_created_ns(client: Client, reference: str) -> int:
    return get_container(client, reference).service.meta.created_at_ns


def _labels_of_volume(volume: api.Volume) -> Mapping[str, str]:
    """Add the stack's label to its unnamed and copied volumes, but not to external ones."""
    owner = volume.owner
    is_own = owner.is_stack and (volume.service_name or volume.name.startswith(f"{owner.name}_"))
    return {STACK_LABEL: owner.name, **volume.labels} if is_own else volume.labels


def _matches_name(name: str, pattern: str) -> bool:
    """Return True if `pattern` matches the name as a substring or a regular expression."""
    try:
        return pattern in name or re.search(pattern, name) is not None
    except (re.error, OverflowError):
        return False


def _has_label(labels: Mapping[str, str], text: str) -> bool:
    """Return True if the labels match a filter of the form "key" or "key=value"."""
    key, equals, value = text.partition("=")
    return key in labels and (not equals or labels[key] == value)


def _image_created_ns(client: Client, reference: str) -> int:
    """Return the creation time of the image with this name or ID prefix."""
    start = reference.removeprefix("sha256:")
    for row in client.images.list():
        is_named = reference in row.names or f"{reference}:latest" in row.names
        if is_named or (start and row.config_digest.removeprefix("sha256:").startswith(start)):
            return row.created_at_ns
    raise NotFoundError.with_prefix(f"no such image: {reference}")


def _matches_reference(name: str, pattern: str) -> bool:
    """Return True if the image name, with or without its tag, matches `pattern`.

    The pattern is also compared literally, because a registry like [::1]:5000 looks like a glob.
    """
    names = (name, name.rpartition(":")[0])
    return pattern in names or any(_matches_pattern(text, pattern) for text in names)


def _matches_pattern(name: str, pattern: str) -> bool:
    """Match a glob like Go's path.Match, in which "*" doesn't match a slash."""
    parts, patterns = name.split("/"), pattern.split("/")
    return len(parts) == len(patterns) and all(map(fnmatchcase, parts, patterns))


_CONTAINER = {
    "ancestor": Filter(_runs_image, _parse_ancestor),
    "before": Filter(lambda c, ns: c.service.meta.created_at_ns < ns, _container_created_ns),
    "since": Filter(lambda c, ns: c.service.meta.created_at_ns > ns, _container_created_ns),
    "exited": Filter(
        lambda c, code: c.state == "exited" and c.exit_code == code,
        lambda _, text: _parse_number(text),
    ),
    "expose": _ports(lambda port: port.target_port),
    "publish": _ports(lambda port: port.published_port),
    "health": _choice(lambda c: c.health, ("starting", "healthy", "unhealthy", "none")),
    "id": Filter(
        lambda c, text: (
            c.service.id.startswith(text) or (c.task and c.task.task.id.startswith(text))
        )
    ),
    "label": _label(lambda c: c.labels),
    # Docker prefixes container names with a slash, so filters like "^/web$" must match too.
    "name": Filter(
        lambda c, text: any(
            _matches_name(slash + name, text)
            for name in {c.service.name, c.docker_name}
            for slash in ("", "/")
        )
    ),
    "network": Filter(_is_on_network),
    "status": _choice(lambda c: c.state, STATES),
    "volume": Filter(
        lambda c, text: any(text in (m.source, m.target) for m in c.spec.task.container.mounts)
    ),
}
_SECRET_OR_CONFIG = {
    "id": _prefix(lambda row: row.id),
    "label": _label(lambda row: row.spec.annotations.labels),
    "name": _prefix(lambda row: row.spec.annotations.name),
    "names": _equal(lambda row: row.spec.annotations.name),
}
_PRUNE_LABELS = {
    "label": _label(lambda row: row.labels),
    "label!": Filter(lambda row, text: not _has_label(row.labels, text), every=True),
}

# Maps each noun to its filters by key.
FILTERS: Mapping[str, Mapping[str, Filter]] = {
    "config": _SECRET_OR_CONFIG,
    "secret": _SECRET_OR_CONFIG,
    "container": _CONTAINER,
    "compose container": {"status": _CONTAINER["status"]},
    # Docker's clients see other ids than swarmctl shows, and they see the tasks of services too.
    "docker container": _CONTAINER
    | {
        "id": Filter(lambda c, text: c.id.startswith(text) or text == c.own_id),
        "is-task": _flag(lambda c: not c.is_standalone),
        "isolation": _equal(lambda _: "default"),
    },
    "event": {
        # The filter "health_status" matches the action "health_status: healthy".
        "event": Filter(lambda e, text: text in (e.action, e.action.partition(":")[0])),
        # As in Docker, an event's attributes include the labels of its container or image.
        "label": _label(lambda e: e.attributes),
        "scope": _equal(events.scope_of),
        "type": _choice(lambda e: e.kind, events.KINDS),
        **{
            kind: Filter(lambda e, text, kind=kind: events.is_about(e, kind, text))
            for kind in events.KINDS
        },
    },
    "image": {
        "before": Filter(lambda i, ns: i.image.created_at_ns < ns, _image_created_ns, every=True),
        "since": Filter(lambda i, ns: i.image.created_at_ns > ns, _image_created_ns, every=True),
        "dangling": _flag(lambda i: not i.name),
        "label": _label(lambda i: i.image.labels),
        "reference": Filter(lambda i, text: _matches_reference(i.name, text)),
    },
    "network": {
        "dangling": Filter(
            lambda n, value: value[0] == (n.id not in value[1] and not n.spec.ingress),
            _parse_dangling,
        ),
        "driver": _equal(network.driver_of),
        "id": _prefix(lambda n: n.id),
        "label": _label(lambda n: n.spec.annotations.labels),
        "name": _pattern(lambda n: n.spec.annotations.name),
        "scope": _equal(network.scope_of),
        "type": _choice(
            lambda n: "builtin" if n.id in PREDEFINED else "custom", ("builtin", "custom")
        ),
    },
    "node": {
        "id": _prefix(lambda v: v.node.id),
        "label": _label(lambda v: v.node.description.engine.labels),
        "membership": _choice(lambda _: "accepted", ("accepted", "pending")),
        "name": _prefix(lambda v: v.node.description.hostname),
        "node.label": _label(lambda v: v.node.spec.annotations.labels),
        "role": _choice(lambda v: NODE_ROLE.name_of(v.node.role), NODE_ROLE.all),
    },
    "project": {"name": _pattern(str)},
    "prune": _PRUNE_LABELS
    | {"until": Filter(lambda row, ns: row.created_at_ns <= ns, _parse_until)},
    "service": {
        "id": _prefix(lambda v: v.service.id),
        "label": _label(lambda v: v.spec.annotations.labels),
        "mode": _equal(lambda v: mode_name(v.spec).replace(" ", "-")),
        "name": _prefix(lambda v: v.service.name),
    },
    "task": {
        "desired-state": _choice(desired_state, TASK_STATE.all),
        "id": _prefix(lambda v: v.task.id),
        # Tasks have no labels, so the filter matches the service's labels, as in Docker.
        "label": _label(lambda v: v.spec.annotations.labels),
        "name": _prefix(lambda v: container_name_of(v.task)),
        # As in Docker, filtering by an unknown node is an error. This catches typos.
        "node": Filter(
            lambda v, node_id: v.task.node_id == node_id,
            lambda client, text: client.nodes.get(text).node.id,
        ),
    },
    "volume": {
        "dangling": _flag(lambda v: v.dangling),
        "driver": _equal(lambda v: v.driver),
        "label": _label(_labels_of_volume),
        "name": Filter(lambda v, text: _matches_name(v.name, text)),
        "node": Filter(lambda v, text: text in (v.hostname, v.node_id)),
    },
    "volume prune": _PRUNE_LABELS,
}
