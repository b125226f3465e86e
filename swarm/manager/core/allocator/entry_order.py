"""Ignore differences in list order that don't affect the meaning of a service spec.

Clients often build lists from unordered maps. Reordering a service's environment variables, for
example, must not restart its tasks.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Any

from swarm import api

_KeysOf = Callable[[Any], Iterable[Hashable]]


def keep_entry_order(spec: api.ServiceSpec, earlier: api.ServiceSpec) -> None:
    """Reorder the lists in `spec` to match `earlier` if they differ only in order."""
    known_by_id = {network.network_id: network for network in earlier.task.networks}
    for network in spec.task.networks:
        known = known_by_id.get(network.network_id)
        if known and sorted(network.aliases) == sorted(known.aliases):
            network.aliases[:] = list(known.aliases)
    lists = zip(_unordered_lists(spec), _unordered_lists(earlier), strict=True)
    for (entries, keys_of), (before, _) in lists:
        if entries != before and _by_key(entries, keys_of) == _by_key(before, keys_of):
            del entries[:]
            entries.extend(before)


def _unordered_lists(spec: api.ServiceSpec) -> Iterator[tuple[Any, _KeysOf]]:
    """Yield a (list, key function) pair for each list in the spec whose order is irrelevant.

    Order still matters among entries with the same key. For example, the last value of a variable
    wins. Commands, DNS servers, search domains and placement preferences are always ordered.
    """
    task, container = spec.task, spec.task.container
    yield container.env, lambda variable: (variable.partition("=")[0],)
    yield container.hosts, lambda line: line.split()[1:]
    yield container.dns.options, lambda option: (option.partition(":")[0],)
    yield container.mounts, lambda mount: (mount.target,)
    yield container.secrets, lambda secret: (secret.file.name,)
    yield container.configs, lambda config: (config.file.name,)
    yield container.ulimits, lambda ulimit: (ulimit.name,)
    yield container.devices, lambda device: (device.target or device.source,)
    yield container.groups, _text_key
    yield container.capability_add, _text_key
    yield container.capability_drop, _text_key
    yield task.resources.reservations.generic, lambda generic: (generic.kind,)
    yield task.placement.constraints, _text_key
    yield task.placement.platforms, _message_key
    yield task.networks, lambda network: (network.network_id,)
    yield spec.endpoint.ports, _message_key
    yield spec.depends_on, lambda dependency: (dependency.service_name,)
    yield spec.aliases, _text_key


def _text_key(text: str) -> tuple[str]:
    return (text,)


def _message_key(message: Any) -> tuple[bytes]:
    return (message.SerializeToString(),)


def _by_key(entries: Iterable[Any], keys_of: _KeysOf) -> dict[Hashable, list[Any]]:
    grouped: dict[Hashable, list[Any]] = {}
    for entry in entries:
        for key in keys_of(entry):
            grouped.setdefault(key, []).append(entry)
    return grouped
