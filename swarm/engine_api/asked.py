"""One request of a Docker client, and what can be answered."""

from __future__ import annotations

import json
import socket
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, cast

from swarm.client import Client
from swarm.model.docker.json_values import ApiError, Json

Filters = dict[str, list[str]]


@dataclass(frozen=True)
class Request:
    """`path`: the parts of it that vary, by their names in the route."""

    client: Client
    path: Mapping[str, str]
    query: Mapping[str, str]
    headers: Mapping[str, str]
    body: Json

    def get_bool(self, name: str) -> bool:
        """As Docker reads a bool in a query."""
        return self.query.get(name, "").strip().lower() not in ("", "0", "no", "false", "none")

    def get_int(self, name: str) -> int:
        """Raises ApiError."""
        text = self.query.get(name, "")
        if not (text.isascii() and text.isdigit()) or int(text[:20]) >= 2**64:
            raise ApiError(f"invalid {name} '{text}': it must be a whole number")
        return int(text)

    def get_limit(self, name: str) -> int | None:
        """None for no limit, which clients write as 0, as -1 or not at all. Raises ApiError."""
        return None if self.query.get(name, "") in ("", "-1") else self.get_int(name) or None

    def get_filters(self, allowed: Collection[str]) -> Filters:
        """`{"name": ["web"]}`, or `{"name": {"web": true}}` as older clients write it.

        Raises ApiError, also for one that is not `allowed`: to leave it out would show too much.
        """
        text = self.query.get("filters", "")
        if not text:
            return {}
        try:
            found = json.loads(text)
        except ValueError:
            found = None
        if not isinstance(found, dict):
            raise ApiError(f"invalid filters '{text[:200]}': they must be a JSON object")
        filters = {key: _filter_values(key, value) for key, value in cast("Json", found).items()}
        for key in filters:
            if key not in allowed:
                raise ApiError(f"invalid filter '{key}': choose from {', '.join(sorted(allowed))}")
        return {key: values for key, values in filters.items() if values}


def _filter_values(key: str, value: Any) -> list[str]:
    if isinstance(value, dict):
        return [text for text, is_set in cast("Json", value).items() if is_set]
    if isinstance(value, list):
        values = cast("list[Any]", value)
        if all(isinstance(text, str) for text in values):
            return cast("list[str]", values)
    raise ApiError(f"invalid filter '{key}': its value must be a list")


@dataclass(frozen=True)
class Response:
    """An answer with a status of its own."""

    status: int
    content: Any = None


@dataclass(frozen=True)
class Stream:
    """An answer without a known end. `client` is its own, closed when nobody listens any more."""

    client: Client
    content_type: str
    pieces: Iterator[bytes]


@dataclass(frozen=True)
class Hijack:
    """From here on the connection is `run`'s, which returns at its end. `client` is its own."""

    client: Client
    content_type: str
    run: Callable[[socket.socket], None]


class UnsupportedError(ApiError):
    """What an engine does and a swarm does not, and what to do instead; one line."""


@dataclass(frozen=True)
class Route:
    """`path` as aiohttp has it: "/services/{id}"."""

    method: str
    path: str
    answer: Callable[[Request], Any]
