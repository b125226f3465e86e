"""Shortens large specs in the limited sockets' lists, so that none blinds a proxy.

See docs/design/security.md.
"""

import re
from collections import defaultdict
from collections.abc import Mapping

from swarm import api
from swarm.model.docker.original_settings import ORIGINAL_SETTINGS_LABEL
from swarm.model.limits import UNSHORTENED_SPEC_BYTES_MAX

# A network or a port takes about this much room in a list.
_ENTRY_BYTES = 128
_ENTRIES_MAX = UNSHORTENED_SPEC_BYTES_MAX // _ENTRY_BYTES
_WORD_END = re.compile(r"[._-]")


def is_small(spec: api.ServiceSpec, bytes_max: int = UNSHORTENED_SPEC_BYTES_MAX) -> bool:
    """Return True if the spec is quick to convert to JSON. Many tiny entries are slow too."""
    task, container = spec.task, spec.task.container
    lists = (
        spec.endpoint.ports, spec.depends_on, task.placement.platforms, task.placement.preferences,
        task.resources.limits.generic, task.resources.reservations.generic, container.mounts,
        container.ulimits, container.secrets, container.configs,
    )  # fmt: skip
    return sum(map(len, lists)) <= _ENTRIES_MAX and spec.ByteSize() <= bytes_max


def shorten_spec(spec: api.ServiceSpec, room_bytes: int) -> api.ServiceSpec:
    """Return a small spec as it is. Of a large one, return only what finds and reaches its tasks.

    Each kind of labels gets `room_bytes`, and so do the networks and the ports.
    """
    small_bytes = min(room_bytes, UNSHORTENED_SPEC_BYTES_MAX)
    if is_small(spec, small_bytes):
        return spec
    short = api.ServiceSpec(unstarted=spec.unstarted, confined=spec.confined)
    entries = small_bytes // _ENTRY_BYTES
    if mode := spec.WhichOneof("mode"):
        getattr(short, mode).CopyFrom(getattr(spec, mode))
    short.annotations.name = spec.annotations.name
    short.annotations.labels.update(_fit_labels(spec.annotations.labels, room_bytes))
    short.task.container.image = spec.task.container.image[:small_bytes]
    short.task.container.labels.update(_fit_labels(spec.task.container.labels, room_bytes))
    short.task.restart.CopyFrom(spec.task.restart)
    for network in spec.task.networks[:entries]:
        short.task.networks.add(network_id=network.network_id, network_name=network.network_name)
    short.endpoint.mode = spec.endpoint.mode
    short.endpoint.ports.extend(spec.endpoint.ports[:entries])
    for port in short.endpoint.ports:
        port.name = ""
    return short


def _fit_labels(labels: Mapping[str, str], room_bytes: int) -> dict[str, str]:
    """Return the labels that fit. Those with the same first word are kept or dropped together.

    A route could otherwise lose only the label that asks for a password.
    """
    keys_by_word, size_by_word = defaultdict[str, list[str]](list), defaultdict[str, int](int)
    for key in sorted(set(labels) - {ORIGINAL_SETTINGS_LABEL}):
        word = _WORD_END.split(key.lower(), maxsplit=1)[0]
        keys_by_word[word].append(key)
        size_by_word[word] += len(f'"{key}": "{labels[key]}"'.encode())
    kept: dict[str, str] = {}
    for word in sorted(size_by_word, key=size_by_word.__getitem__):
        room_bytes -= size_by_word[word]
        if room_bytes < 0:
            break
        kept |= {key: labels[key] for key in keys_by_word[word]}
    return kept
