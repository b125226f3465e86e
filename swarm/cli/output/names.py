"""Helpers that generate, display, sort and match names."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from swarm.client import Client

_ADJECTIVES = (
    "admiring", "agile", "amazing", "brave", "busy", "calm", "charming", "clever", "cool",
    "dazzling", "eager", "elegant", "epic", "fervent", "focused", "friendly", "gallant", "gifted",
    "happy", "hopeful", "jolly", "keen", "kind", "lucid", "modest", "nifty", "patient", "peaceful",
    "practical", "quirky", "relaxed", "serene", "sharp", "silly", "stoic", "sweet", "upbeat",
    "vibrant", "vigilant", "wise",
)  # fmt: skip
_PEOPLE = (
    "babbage", "backus", "banach", "bardeen", "bartik", "bell", "borg", "cerf", "curie", "dijkstra",
    "euclid", "euler", "faraday", "fermat", "franklin", "galileo", "gauss", "gray", "haibt",
    "hamilton", "hawking", "hopper", "hypatia", "johnson", "kepler", "knuth", "lamarr", "lamport",
    "liskov", "lovelace", "mccarthy", "meitner", "newton", "noether", "pascal", "pike", "ritchie",
    "shannon", "thompson", "turing",
)  # fmt: skip
_DIGITS = r"([0-9]+)"


def random_name() -> str:
    """Return a random Docker-style service name, such as "brave_hopper"."""
    import random

    return f"{random.choice(_ADJECTIVES)}_{random.choice(_PEOPLE)}"


def hostnames(client: Client) -> dict[str, str]:
    """Return a map from node ID to hostname."""
    nodes = client.nodes.list()
    return {view.node.id: view.node.description.hostname for view in nodes}


def display_image(image: str) -> str:
    """Shorten an image reference for display, as Docker does.

    Add an implied ":latest", and drop the Docker Hub prefix and any digest after a tag.
    """
    name, at, _ = image.partition("@")
    if ":" not in name.rpartition("/")[2]:
        if at:
            return image
        name += ":latest"
    return name.removeprefix("docker.io/library/").removeprefix("docker.io/")


def natural_key(text: str) -> list[tuple[int, int, str]]:
    """Return a sort key that puts "web.2" before "web.10"."""
    parts = enumerate(re.split(_DIGITS, text))
    return [(1, int(part), "") if number % 2 else (0, 0, part) for number, part in parts]


def matches_name(name: str, pattern: str) -> bool:
    """Return True if `pattern` matches the name as a substring or a regular expression."""
    try:
        return pattern in name or re.search(pattern, name) is not None
    except (re.error, OverflowError):
        return False


def passes_filters(
    filters: Mapping[str, Sequence[str]],
    fits: Mapping[str, Callable[[str], bool]],
    labels: Mapping[str, str],
) -> bool:
    """Return True if an object matches all filters, including label filters."""
    return all(any(map(fits[key], filters[key])) for key in fits if key in filters) and all(
        has_label(labels, text) for text in filters.get("label", ())
    )


def matches_prefixes(
    filters: Mapping[str, Sequence[str]], object_id: str, name: str, labels: Mapping[str, str]
) -> bool:
    """Return True if an object matches the `id` prefix, `name` prefix and `label` filters."""
    return passes_filters(filters, {"id": object_id.startswith, "name": name.startswith}, labels)


def label_fields(labels: Mapping[str, str]) -> dict[str, object]:
    """Return the values for `{{.Labels}}` and `{{.Label "name"}}` in --format templates."""

    def label(name: str) -> str:
        return labels.get(name, "")

    return {"Labels": ",".join(f"{key}={labels[key]}" for key in sorted(labels)), "Label": label}


def has_label(labels: Mapping[str, str], text: str) -> bool:
    """Return True if the labels match a filter of the form "key" or "key=value"."""
    key, equals, value = text.partition("=")
    return key in labels and (not equals or labels[key] == value)
