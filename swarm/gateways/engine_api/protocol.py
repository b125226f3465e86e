"""The requests, responses, routes and stream framing that Engine API handlers use."""

from __future__ import annotations

import io
import json
import socket
import struct
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, BinaryIO, cast

from swarm.client import Client
from swarm.gateways.engine_api.shown_services import ShownServices
from swarm.model.docker.json_values import ApiError, Json

# The ERROR stream reports a server-side failure. Clients stop reading when they receive it.
STDOUT, STDERR, ERROR = 1, 2, 3
MULTIPLEXED = "application/vnd.docker.multiplexed-stream"
# A TTY merges stdout and stderr, so its output is sent raw instead of multiplexed.
RAW = "application/vnd.docker.raw-stream"
# A frame header holds the stream number and the payload length.
_HEAD = struct.Struct(">B3xI")


@dataclass(frozen=True)
class Request:
    """An Engine API request. `path` maps the route's placeholders to their values.

    If the route takes an upload, `body` is empty and `upload` reads the raw body as it arrives.
    """

    client: Client
    path: Mapping[str, str]
    query: Mapping[str, str]
    headers: Mapping[str, str]
    body: Json
    upload: BinaryIO = field(default_factory=io.BytesIO)
    shown_services: ShownServices = field(default_factory=ShownServices)

    def get_all(self, name: str) -> list[str]:
        """Return every value of a query parameter that may be repeated."""
        return [value for key, value in self.query.items() if key == name]

    def get_bool(self, name: str) -> bool:
        """Parse a boolean query parameter by Docker's rules."""
        return self.query.get(name, "").strip().lower() not in ("", "0", "no", "false", "none")

    def get_int(self, name: str) -> int:
        """Parse an unsigned 64-bit query parameter. Raise ApiError if it is missing or invalid."""
        text = self.query.get(name, "")
        if not (text.isascii() and text.isdigit()) or int(text[:20]) >= 2**64:
            raise ApiError(f"invalid {name} '{text}': it must be a whole number")
        return int(text)

    def get_limit(self, name: str) -> int | None:
        """Parse a limit from the query string. Return None if it is missing, 0 or -1."""
        return None if self.query.get(name, "") in ("", "-1") else self.get_int(name) or None

    @property
    def filters(self) -> dict[str, list[str]]:
        """A new copy of the `filters` query parameter. `matcher` rejects unknown keys."""
        filters = parse_filters(self.query.get("filters", ""))
        return {key: values for key, values in filters.items() if values}


Handler = Callable[[Request], Any]


def parse_filters(text: str) -> dict[str, list[str]]:
    """Parse `{"name": ["web"]}` or `{"name": {"web": true}}`, or raise ApiError."""
    try:
        found = json.loads(text or "{}")
    except ValueError:
        found = None
    if not isinstance(found, dict):
        raise ApiError(f"invalid filters '{text[:200]}': they must be a JSON object")
    return {key: _filter_values(key, value) for key, value in cast("Json", found).items()}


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
    """A JSON response with an explicit HTTP status."""

    status: int
    content: Any = None
    headers: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(frozen=True)
class Stream:
    """A streaming response. It owns `client`, which is closed when the caller disconnects."""

    client: Client
    content_type: str
    pieces: Iterator[bytes]
    headers: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(frozen=True)
class Hijack:
    """A response that hands the raw connection to `run`. `client` is closed when `run` returns."""

    client: Client
    content_type: str
    run: Callable[[socket.socket], None]


class ConflictError(ApiError):
    """Raised if an object's state doesn't allow the request. It maps to HTTP 409."""


class UnsupportedError(ApiError):
    """Raised for Docker features that we don't support. It maps to HTTP 501."""


@dataclass(frozen=True)
class Route:
    """Maps an HTTP method and an aiohttp path, such as "/services/{id}", to a handler.

    A route with `upload_bytes_max` takes a raw body, such as a tar archive, instead of JSON.
    """

    method: str
    path: str
    handler: Handler
    upload_bytes_max: int = 0


def frame(stream: int, data: bytes) -> bytes:
    return _HEAD.pack(stream, len(data)) + data


def json_line(message: Json) -> bytes:
    """Encode one message of a JSON stream, such as the progress of a pull."""
    return json.dumps(message).encode() + b"\r\n"
