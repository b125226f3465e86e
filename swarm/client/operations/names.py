"""Generate, look up and sort the names that users see."""

from __future__ import annotations

import random
import re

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
    """Return a name such as "brave-hopper". Docker's "brave_hopper" would be in a stack "brave"."""
    return f"{random.choice(_ADJECTIVES)}-{random.choice(_PEOPLE)}"


def hostnames(client: Client) -> dict[str, str]:
    """Return a map from node ID to hostname."""
    nodes = client.nodes.list()
    return {view.node.id: view.node.description.hostname for view in nodes}


def natural_key(text: str) -> list[tuple[int, int, str]]:
    """Return a sort key that puts "web.2" before "web.10"."""
    parts = enumerate(re.split(_DIGITS, text))
    return [(1, int(part), "") if number % 2 else (0, 0, part) for number, part in parts]
