"""A channel for short-lived processes, which calls swarmd's unix socket without the gRPC library.

It sends requests that fit into one HTTP/2 frame, and passes all other calls to a FullChannel.
Source: github.com/grpc/grpc, doc/PROTOCOL-HTTP2.md.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Iterator
from typing import Any
from urllib.parse import unquote

from google.protobuf.descriptor import MethodDescriptor

from swarm.client.channels import CallError, Channel, StatusCode, http2, parse_response, path_of
from swarm.model.acting import ACTS_FOR

_CONNECT_TIMEOUT_S = 1.0  # the same as FullChannel's
_PREFIX_BYTES = 5  # gRPC prefixes each message with a 1-byte compression flag and a 4-byte length.
_STATUS_BY_RESET = {
    http2.REFUSED_STREAM: StatusCode.UNAVAILABLE,
    http2.CANCEL: StatusCode.CANCELLED,
    http2.ENHANCE_YOUR_CALM: StatusCode.RESOURCE_EXHAUSTED,
}


class LightChannel:
    """A Channel to the unix socket at `path`. It connects lazily and reconnects if necessary."""

    def __init__(self, path: str, acts_for: str = "") -> None:
        self._path = path
        self._acts_for = acts_for
        self._lock = threading.Lock()
        self._connection: http2.Connection | None = None
        self._full: Channel | None = None
        self._closed = False

    def call(self, method: MethodDescriptor, request: Any, timeout: float | None = None) -> Any:
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        stream = None if method.client_streaming else self._send(method, request, deadline)
        if stream is None:
            return self._full_channel().call(method, request, timeout)
        responses = (parse_response(method, data) for data in self._receive(stream, deadline))
        if method.server_streaming:
            return responses
        (response,) = responses
        return response

    def close(self) -> None:
        with self._lock:
            self._closed = True
        for opened in filter(None, (self._connection, self._full)):
            opened.close()

    def _send(self, method: MethodDescriptor, request: Any, deadline: float) -> http2.Stream | None:
        """Start a call. Return None if the request is too large for this channel."""
        message = request.SerializeToString()
        headers = {
            ":method": "POST",
            ":scheme": "http",
            ":path": path_of(method),
            ":authority": "localhost",
            "content-type": "application/grpc",
            "te": "trailers",
        }
        if self._acts_for:
            headers[ACTS_FOR] = self._acts_for
        try:
            connection = self._connect(deadline)
        except OSError as error:
            raise self._error(
                StatusCode.UNAVAILABLE, f"failed to connect: {error}", deadline
            ) from error
        if deadline != math.inf:
            headers["grpc-timeout"] = _format_timeout(deadline - time.monotonic())
        return connection.request(headers, len(message).to_bytes(_PREFIX_BYTES) + message)

    def _receive(self, stream: http2.Stream, deadline: float) -> Iterator[bytes]:
        """Yield the messages of a response. Raise CallError if its status isn't OK."""
        received = bytearray()
        try:
            for chunk in stream.read(deadline):
                received += chunk
                while len(received) >= (end := _PREFIX_BYTES + int.from_bytes(received[1:5])):
                    yield bytes(received[_PREFIX_BYTES:end])
                    del received[:end]
        except http2.StreamResetError as error:
            code = _STATUS_BY_RESET.get(error.code, StatusCode.INTERNAL)
            raise self._error(code, str(error), deadline) from error
        except OSError as error:
            raise self._error(StatusCode.UNAVAILABLE, str(error), deadline) from error
        finally:
            stream.cancel()
        code = StatusCode(int(stream.headers.get("grpc-status", StatusCode.UNKNOWN.value)))
        if code is not StatusCode.OK:
            raise CallError(code, unquote(stream.headers.get("grpc-message", "")))

    def _error(self, code: StatusCode, details: str, deadline: float) -> CallError:
        """Return the error for an interrupted call.

        If the channel was closed or the deadline has passed, report that instead of `code`.
        """
        if self._closed:
            return CallError(StatusCode.CANCELLED, "Channel closed!")
        if time.monotonic() >= deadline:
            return CallError(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
        return CallError(code, details)

    def _connect(self, deadline: float) -> http2.Connection:
        with self._lock:
            self._check_open()
            if self._connection is None or not self._connection.accepts_requests:
                connected_by = min(deadline, time.monotonic() + _CONNECT_TIMEOUT_S)
                self._connection = http2.Connection(self._path, connected_by)
            return self._connection

    def _full_channel(self) -> Channel:
        from swarm.client.channels.full import FullChannel

        with self._lock:
            self._check_open()
            self._full = self._full or FullChannel(f"unix:{self._path}", acts_for=self._acts_for)
            return self._full

    def _check_open(self) -> None:
        if self._closed:
            raise CallError(StatusCode.CANCELLED, "Channel closed!")


def _format_timeout(seconds: float) -> str:
    """Format a grpc-timeout header value, rounding up. It may have at most eight digits."""
    milliseconds = max(math.ceil(seconds * 1000), 1)
    return f"{milliseconds}m" if milliseconds < 10**8 else f"{math.ceil(seconds / 60)}M"
