"""The channels that carry a client's calls to one swarmd.

`full.py` uses the gRPC library. `light.py` speaks the same protocol on a unix socket without that
library, because importing it would exceed the time budget of a command such as `swarmctl service
ls`. See docs/decisions/0028-swarmctl-starts-without-grpc.md.
"""

from __future__ import annotations

import enum
from functools import partial
from typing import Any, Protocol

from google.protobuf.descriptor import MethodDescriptor, ServiceDescriptor

from swarm import api


class StatusCode(enum.Enum):
    """gRPC status codes. Source: github.com/grpc/grpc, doc/statuscodes.md."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class CallError(Exception):
    """One attempt at a call failed. It becomes the `__cause__` of the caller's SwarmError."""

    def __init__(self, code: StatusCode, details: str) -> None:
        super().__init__(f"{code.name}: {details}")
        self.code = code
        self.details = details


class Channel(Protocol):
    """A thread-safe RPC channel to one swarmd."""

    def call(self, method: MethodDescriptor, request: Any, timeout: float | None = None) -> Any:
        """Call `method`, and give up after `timeout` seconds. Raise CallError if the call fails.

        If the method streams its requests or responses, they are iterators of messages.
        """

    def close(self) -> None:
        """Cancel the running calls and close the connection."""


class Stub:
    """Exposes a gRPC service's methods like a generated stub, but without importing `grpc`."""

    def __init__(self, channel: Channel, service: ServiceDescriptor) -> None:
        self._channel = channel
        self._service = service

    def __getattr__(self, name: str) -> Any:
        return partial(self._channel.call, self._service.methods_by_name[name])


def path_of(method: MethodDescriptor) -> str:
    """Return the method's name on the wire, such as /swarm.api.v1.Control/GetService."""
    return f"/{method.containing_service.full_name}/{method.name}"


def parse_response(method: MethodDescriptor, data: bytes) -> Any:
    return getattr(api, method.output_type.name).FromString(data)
