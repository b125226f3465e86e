"""Parse incoming requests and enforce size limits before any handler runs."""

from collections.abc import AsyncIterator, Callable
from typing import Any

import grpc.aio
from google.protobuf.message import DecodeError, Message

from swarm.manager.core.errors import InvalidRequest
from swarm.model.calls.message_limits import clamp_message
from swarm.model.limits import AGENT_MESSAGE_BYTES_MAX, FROM_NODE, FROM_USER, REQUEST_BYTES_MAX

# Oversized requests are rejected if they come from a user, and truncated if they come from a node.
_REFUSED = ("/swarm.api.v1.Control/", "/swarm.api.v1.Daemon/")
_CUT = (
    "/swarm.api.v1.Join/",
    "/swarm.api.v1.Certificates/",
    "/swarm.api.v1.Dispatcher/FindImage",
    "/swarm.api.v1.Managers/JoinRaft",
)
# The size limits for agents' messages are enforced in `swarm.manager.core.state_machine`, so that
# the simulator tests them too.
_FROM_AGENTS = "/swarm.api.v1.Dispatcher/"
_EOF: object = grpc.aio.EOF  # pyright: ignore[reportAttributeAccessIssue, reportUnknownVariableType]


def safe_parser(parse: Callable[[bytes], Any], method: str) -> Callable[[bytes], Any]:
    """Return a gRPC deserializer that returns InvalidRequest instead of raising it.

    gRPC logs a traceback whenever a deserializer raises, so any caller could fill the disk by
    sending malformed requests.
    """
    bytes_max = _size_limit_of(method)

    def parse_or_refuse(data: bytes) -> Any:
        if bytes_max is not None and len(data) > bytes_max:
            return InvalidRequest(
                f"The request is too large ({len(data)} bytes). At most {bytes_max >> 20} MiB are "
                "possible."
            )
        try:
            return parse(data)
        except DecodeError:
            return InvalidRequest("The request is damaged, or contains invalid UTF-8.")

    return parse_or_refuse


def _size_limit_of(method: str) -> int | None:
    """Return the limit in bytes, or None for messages between managers, which only gRPC limits."""
    if method.startswith(_FROM_AGENTS):
        return AGENT_MESSAGE_BYTES_MAX
    return REQUEST_BYTES_MAX if method.startswith(_REFUSED + _CUT) else None


def check_request(request: Any, method: str) -> Any:
    """Apply the size limits to a request, by truncating it or raising InvalidRequest."""
    if isinstance(request, InvalidRequest):
        # `safe_parser` returned this error in place of the request. Raise a copy, because the
        # original would be in a reference cycle with its traceback and keep messages in memory.
        raise InvalidRequest(request.message)
    if isinstance(request, Message):
        if method.startswith(_CUT):
            clamp_message(request, FROM_NODE)
        elif method.startswith(_REFUSED) and (violation := clamp_message(request, FROM_USER)):
            raise InvalidRequest(violation)
    return request


async def read_request(context: "grpc.aio.ServicerContext[Any, Any]", method: str) -> Any:
    """Receive and check the only request of a call. Raise InvalidRequest if there is none."""
    request = await context.read()
    if request is _EOF:
        raise InvalidRequest("The call has no request.")
    return check_request(request, method)


async def read_requests(
    context: "grpc.aio.ServicerContext[Any, Any]", method: str, may_continue: Callable[[], bool]
) -> AsyncIterator[Any]:
    """Receive and check each request of a stream, until its caller may no longer send any.

    gRPC's own iterator is a reference cycle, which keeps the last request after the call has ended.
    """
    while (request := await context.read()) is not _EOF and may_continue():
        yield check_request(request, method)
