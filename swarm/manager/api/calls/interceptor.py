"""The gRPC interceptor that authorizes calls and converts exceptions to status codes.

`InvalidRequest`, `Unavailable` and `SecurityError` become one-line error messages. Unexpected
exceptions are logged, and their tracebacks are never sent to the client.
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import nullcontext
from itertools import accumulate
from typing import Any

import grpc
import grpc.aio

from swarm.manager.api.calls.call_limit import CallLimit
from swarm.manager.api.calls.incoming import read_request, read_requests, safe_parser
from swarm.manager.core.errors import ChangedSincePlan, ErrorCode, InvalidRequest
from swarm.manager.errors import Unavailable
from swarm.model.calls.rejections import trailers_of
from swarm.model.limits import REQUESTS_PER_NODE_MAX, WAITING_REQUESTS_PER_NODE_MAX
from swarm.security.errors import AccessDenied, SecurityError

log = logging.getLogger(__name__)

_STATUS = {
    ErrorCode.INVALID: grpc.StatusCode.INVALID_ARGUMENT,
    ErrorCode.NOT_FOUND: grpc.StatusCode.NOT_FOUND,
    ErrorCode.CONFLICT: grpc.StatusCode.ABORTED,
    ErrorCode.ALREADY_EXISTS: grpc.StatusCode.ALREADY_EXISTS,
    ErrorCode.FAILED_PRECONDITION: grpc.StatusCode.FAILED_PRECONDITION,
    ErrorCode.REFUSED: grpc.StatusCode.PERMISSION_DENIED,
    ErrorCode.UNAUTHENTICATED: grpc.StatusCode.UNAUTHENTICATED,
}

Context = grpc.aio.ServicerContext[Any, Any]
_Handler = Callable[[Any, Context], Any]


Check = Callable[[Context, str], Awaitable[str | None]]
Begin = Callable[[Context, str], Callable[[], bool]]


# Error messages are percent-encoded and sent in gRPC headers, which clients limit to 8 KiB.
_STATUS_BYTES_MAX = 6 * 1024
_UNESCAPED = frozenset(range(0x20, 0x7F)) - {ord("%")}


class Interceptor(grpc.aio.ServerInterceptor):
    """Runs `check(context, method)` before each call. A SecurityError denies the call.

    If `check` returns a node's id, a unary call counts towards the limit of that node. `begin`
    runs once for an admitted call. The call ends when the function that it returns gives False.
    """

    def __init__(self, check: Check, begin: Begin = lambda _context, _method: lambda: True) -> None:
        self.check = check
        self._begin = begin
        self._node_requests = CallLimit(REQUESTS_PER_NODE_MAX, WAITING_REQUESTS_PER_NODE_MAX)
        self._handlers: dict[str, Any] = {}

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Any]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Any:
        method = str(handler_call_details.method)  # pyright: ignore[reportAttributeAccessIssue, reportUnknownArgumentType]
        guarded = self._handlers.get(method)
        if guarded is None:
            handler = await continuation(handler_call_details)
            if handler is None:
                return None
            guarded = self._handlers[method] = self._wrap_handler(handler, method)
        return guarded

    def _wrap_handler(self, handler: Any, method: str) -> Any:
        """Return a handler that reads nothing from a caller until the call is authorized.

        gRPC receives and parses a single request before it starts the handler. All handlers are
        therefore declared to take a stream of requests, which is the same on the wire.
        """
        behaviour: _Handler = (
            handler.unary_unary
            or handler.unary_stream
            or handler.stream_unary
            or handler.stream_stream
        )

        async def start(context: Context, may_continue: Callable[[], bool]) -> Any:
            if handler.request_streaming:
                return behaviour(read_requests(context, method, may_continue), context)
            request = await read_request(context, method)
            # A caller can hold its request back until it has been removed from the cluster.
            await self.check(context, method)
            return behaviour(request, context)

        # gRPC keeps the exception of `abort` in a reference cycle. These two functions abort after
        # the `except` block and hold no request, so that requests don't wait for the collector.
        async def answer_once(_: object, context: Context) -> Any:
            try:
                node_id = await self.check(context, method)
                may_continue = self._begin(context, method)
                async with self._node_requests.admit_call(node_id) if node_id else nullcontext():
                    answer = await (await start(context, may_continue))
                _confirm_caller(may_continue)
                return answer
            except Exception as error:
                (code, said), trailers = status_of(error, method), trailers_of(error)
            return await context.abort(code, _truncate_status(said), trailers)

        async def answer_stream(_: object, context: Context) -> AsyncIterator[Any]:
            try:
                await self.check(context, method)
                may_continue = self._begin(context, method)
                async for answer in await start(context, may_continue):
                    _confirm_caller(may_continue)
                    yield answer
                _confirm_caller(may_continue)
                return
            except Exception as error:
                (code, said), trailers = status_of(error, method), trailers_of(error)
            await context.abort(code, _truncate_status(said), trailers)

        parse = safe_parser(handler.request_deserializer, method)
        serialize = _pass_bytes_through(handler.response_serializer)
        if handler.response_streaming:
            return grpc.stream_stream_rpc_method_handler(answer_stream, parse, serialize)
        return grpc.stream_unary_rpc_method_handler(answer_once, parse, serialize)


def _confirm_caller(may_continue: Callable[[], bool]) -> None:
    # This is no denial, because a part of the call may have run. The next call gets the reason.
    if not may_continue():
        raise Unavailable("This node was demoted or removed from the cluster.")


def _pass_bytes_through(serializer: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    """Wrap a serializer so that responses which are already bytes are sent unchanged."""
    return lambda answer: answer if isinstance(answer, bytes) else serializer(answer)


def _truncate_status(said: str) -> str:
    """Shorten an error message to fit a gRPC status. Clients drop messages that are too long."""
    data = said.encode(errors="replace")
    sizes = accumulate(1 if byte in _UNESCAPED else 3 for byte in data)
    fits = sum(size <= _STATUS_BYTES_MAX for size in sizes)
    return said if fits == len(data) else data[:fits].decode(errors="ignore") + " ..."


def status_of(error: Exception, method: str) -> tuple[grpc.StatusCode, str]:
    """Return the code and message for the client. Log the error if it is unexpected."""
    status = expected_status(error)
    if status is not None:
        return status
    log.error("%s failed", method, exc_info=error)
    name = method.rsplit("/", 1)[-1]
    return grpc.StatusCode.INTERNAL, f"Internal error in {name}. See this manager's log."


def expected_status(error: BaseException) -> tuple[grpc.StatusCode, str] | None:
    """Return the code and message for an error, or None if the error points to a bug."""
    match error:
        case ChangedSincePlan():
            return grpc.StatusCode.OUT_OF_RANGE, str(error)
        case InvalidRequest():
            return _STATUS[error.code], str(error)
        case Unavailable():
            return grpc.StatusCode.UNAVAILABLE, str(error)
        case AccessDenied():
            return grpc.StatusCode.PERMISSION_DENIED, str(error)
        case SecurityError():
            return grpc.StatusCode.UNAUTHENTICATED, str(error)
        case grpc.aio.AioRpcError():
            # Pass on the error that another manager returned for a forwarded request.
            return error.code(), error.details() or ""
        case _ if _is_grpcs_own(error):
            return (
                grpc.StatusCode.UNAVAILABLE,
                "the connection was closed, or this manager is stopping",
            )
        case _:
            return None


def _is_grpcs_own(error: BaseException) -> bool:
    """Return True for an internal gRPC exception (or exception group), as seen during shutdown."""
    if isinstance(error, ExceptionGroup):
        return error.split(grpc.aio.BaseError)[1] is None
    return isinstance(error, grpc.aio.BaseError)
