"""Generate, look up and sort the names that users see."""

from __future__ import annotations

import random
import re
import string
from collections.abc import Callable
from typing import TypeVar

from swarm import api
from swarm.client import Client, SwarmError
from swarm.model.calls.rejections import ErrorKind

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
# The last name has eleven random digits, so it is taken only if something else is wrong.
_RETRIES_MAX = 11

_Answer = TypeVar("_Answer")


def random_name() -> str:
    """Return a name such as "brave-hopper". Docker's "brave_hopper" would be in a stack "brave"."""
    return f"{random.choice(_ADJECTIVES)}-{random.choice(_PEOPLE)}"


def call_with_name(spec: api.ServiceSpec, create: Callable[[], _Answer]) -> _Answer:
    """Return the answer of a call that creates the spec's service, or plans to.

    A spec without a name gets a free one, in place. Only the managers can tell which name is free,
    because another client may take it at any time.
    """
    if spec.annotations.name:
        return create()
    for retries in range(_RETRIES_MAX):
        spec.annotations.name = _name_attempt(retries)
        try:
            return create()
        except SwarmError as error:
            if error.kind != ErrorKind.NAME_TAKEN:
                raise
    spec.annotations.name = _name_attempt(_RETRIES_MAX)
    return create()


def _name_attempt(retries: int) -> str:
    """Return a random name with a digit for each retry, because the words alone can run out."""
    return random_name() + "".join(random.choices(string.digits, k=retries))


def hostnames(client: Client) -> dict[str, str]:
    """Return a map from node ID to hostname."""
    nodes = client.nodes.list()
    return {view.node.id: view.node.description.hostname for view in nodes}


def natural_key(text: str) -> list[tuple[int, int, str]]:
    """Return a sort key that puts "web.2" before "web.10"."""
    parts = enumerate(re.split(_DIGITS, text))
    return [(1, int(part), "") if number % 2 else (0, 0, part) for number, part in parts]
