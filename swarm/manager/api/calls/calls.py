"""The `Control.Calls` RPC, which multiplexes unary calls over one gRPC stream.

A message on a stream is about five times cheaper than a unary call, and calls made in the same
event loop iteration share a message. This helps busy clients, such as a follower that forwards
requests to the leader.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar, cast

import grpc
import grpc.aio
from google.protobuf.message_factory import GetMessageClass

from swarm import api
from swarm.api.v1.control_pb2 import DESCRIPTOR
from swarm.api.v1.control_pb2_grpc import ControlStub
from swarm.host.background import cancel_and_wait, cooperative_iter
from swarm.manager.api.calls.callers import FORWARDED_FOR
from swarm.manager.api.calls.incoming import check_request, safe_parser
from swarm.manager.api.calls.interceptor import Check, Context, status_of
from swarm.manager.core.errors import InvalidRequest
from swarm.model.calls.rejections import Rejection, rejection_of, trailers_of

# A batch is sent once it reaches this size. A larger request uses its own gRPC call, because it
# would delay the other calls and could break the shared stream.
_MESSAGE_BYTES = 1 << 20
# The maximum size of one response. It is below gRPC's message size limit, because several responses
# may share a message.
_ANSWER_BYTES_MAX = 30 << 20
# At most this many calls are started or completed per event loop iteration.
_CALLS_PER_TURN = 32
# These status codes mean that the server rejected the stream, so none of its calls ran. After any
# other error, the calls may or may not have run.
_REJECTIONS = frozenset(
    {
        grpc.StatusCode.PERMISSION_DENIED,
        grpc.StatusCode.UNAUTHENTICATED,
        grpc.StatusCode.UNIMPLEMENTED,
    }
)
_CODES = {code.value[0]: code for code in grpc.StatusCode}
# Maps each unary method to its request class.
_REQUESTS = {
    f"/{DESCRIPTOR.package}.Control/{method.name}": GetMessageClass(method.input_type)
    for method in DESCRIPTOR.services_by_name["Control"].methods
    if not method.client_streaming and not method.server_streaming
}

_Item = TypeVar("_Item", api.Call, api.CallAnswer)
Metadata = Iterable[tuple[str, str | bytes]]


class ControlWithCalls:
    """Adds the `Calls` stream to a control API. `check` authorizes each call on the stream."""

    def __init__(self, control: object, check: Check) -> None:
        self._control = control
        self._check = check

    def __getattr__(self, name: str) -> Any:
        return getattr(self._control, name)

    async def Calls(
        self, request_iterator: AsyncIterator[api.CallBatch], context: Context
    ) -> AsyncIterator[api.CallAnswerBatch]:
        answers: asyncio.Queue[api.CallAnswer | None] = asyncio.Queue()
        headers = dict(context.invocation_metadata() or ())
        caller = _Caller(context.peer(), context.auth_context(), headers)
        answering = asyncio.create_task(self._answer_all(request_iterator, caller, answers))
        try:
            while together := await _next_batch(answers):
                yield api.CallAnswerBatch(answers=together)
            await answering
        finally:
            await cancel_and_wait(answering)

    async def _answer_all(
        self,
        batches: AsyncIterator[api.CallBatch],
        caller: "_Caller",
        answers: "asyncio.Queue[api.CallAnswer | None]",
    ) -> None:
        try:
            async with asyncio.TaskGroup() as calls:
                async for batch in batches:
                    async for call in cooperative_iter(batch.calls, _CALLS_PER_TURN):
                        calls.create_task(self._answer_call(call, caller, answers))
        finally:
            answers.put_nowait(None)

    async def _answer_call(
        self, call: api.Call, caller: "_Caller", answers: "asyncio.Queue[api.CallAnswer | None]"
    ) -> None:
        answer = api.CallAnswer(number=call.number)
        context = _CallContext(caller, call)
        try:
            # Cancel the call at its deadline, as gRPC does for ordinary calls.
            async with asyncio.timeout(context.time_remaining()):
                answer.response = await self._invoke_method(call, context)
        except TimeoutError:
            answer.code = grpc.StatusCode.DEADLINE_EXCEEDED.value[0]
        except Exception as error:
            code, answer.error = status_of(error, call.method)
            answer.code, fields = code.value[0], rejection_of(error)
            answer.error_kind, answer.subject = fields.kind, fields.subject
        answers.put_nowait(answer)

    async def _invoke_method(self, call: api.Call, context: Any) -> bytes:
        await self._check(context, call.method)
        kind = _REQUESTS.get(call.method)
        if kind is None:
            raise InvalidRequest(f"{call.method} is not a call with one request and one response")
        request = check_request(
            safe_parser(kind.FromString, call.method)(call.request), call.method
        )
        behaviour = getattr(self._control, call.method.rsplit("/", 1)[-1])
        response = (await behaviour(request, context)).SerializeToString()
        if len(response) > _ANSWER_BYTES_MAX:
            raise _rpc_error(
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                f"The answer is too large ({len(response) >> 20} MiB). Ask for less at a time.",
            )
        return response


@dataclass(frozen=True, slots=True)
class _Caller:
    """The identity of a stream's peer, cached because gRPC rebuilds it on every access."""

    peer: str
    auth_context: Mapping[str, Iterable[bytes]]
    headers: Mapping[str, str | bytes]


class _CallContext:
    """A minimal stand-in for gRPC's ServicerContext, for one multiplexed call."""

    def __init__(self, caller: _Caller, call: api.Call) -> None:
        self._caller = caller
        self._forwarded_for = call.forwarded_for
        self._deadline = time.monotonic() + call.timeout_ms / 1e3 if call.timeout_ms else None

    def peer(self) -> str:
        return self._caller.peer

    def auth_context(self) -> Mapping[str, Iterable[bytes]]:
        return self._caller.auth_context

    def invocation_metadata(self) -> Metadata:
        # Without the stream's headers, a gateway's visitor would get the gateway's own rights.
        return {**self._caller.headers, FORWARDED_FOR: self._forwarded_for}.items()

    def time_remaining(self) -> float | None:
        return None if self._deadline is None else max(0.0, self._deadline - time.monotonic())


class CallStream:
    """A channel wrapper that sends unary calls over one lazily opened `Calls` stream.

    Streaming calls use the underlying channel directly.
    """

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel
        self._stream: _Stream | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._channel, name)

    def unary_unary(
        self,
        method: str,
        request_serializer: Callable[[Any], bytes],
        response_deserializer: Callable[[bytes], Any],
        **_: object,
    ) -> Callable[..., Any]:
        async def call(request: Any, *, timeout: float | None = None, metadata: Metadata = ()):
            serialized = request_serializer(request)
            if len(serialized) > _MESSAGE_BYTES:
                alone = self._channel.unary_unary(method, bytes, response_deserializer)
                return await alone(serialized, timeout=timeout, metadata=tuple(metadata))
            message = api.Call(
                method=method,
                request=serialized,
                timeout_ms=max(1, int(1e3 * timeout)) if timeout is not None else 0,
                forwarded_for=cast("bytes", dict(metadata).get(FORWARDED_FOR, b"")),
            )
            try:
                async with asyncio.timeout(timeout):
                    answer = await self._open_stream().send_call(message)
            except TimeoutError:
                raise _rpc_error(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded") from None
            if answer.code:
                sent = Rejection(answer.error, kind=answer.error_kind, subject=answer.subject)
                raise _rpc_error(_CODES[answer.code], answer.error, sent if sent.kind else None)
            return response_deserializer(answer.response)

        return call

    def _open_stream(self) -> "_Stream":
        if self._stream is None or self._stream.has_ended:
            self._stream = _Stream(self._channel)
        return self._stream

    async def close(self) -> None:
        """Close the stream and fail pending calls with UNAVAILABLE. The channel stays open."""
        if self._stream is not None:
            await self._stream.close()


class _Stream:
    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._number = 0
        self._calls: asyncio.Queue[api.Call | None] = asyncio.Queue()
        self._waiting: dict[int, asyncio.Future[api.CallAnswer]] = {}
        self._task = asyncio.create_task(self._read_answers(channel), name="calls")
        self._task.add_done_callback(self._fail_waiting)

    @property
    def has_ended(self) -> bool:
        return self._task.done()

    async def send_call(self, call: api.Call) -> api.CallAnswer:
        """Send a call and wait for its response.

        Raise AioRpcError if the stream ends first. The call may still have taken effect.
        """
        self._number = call.number = self._number + 1
        answer = self._waiting[call.number] = asyncio.get_running_loop().create_future()
        self._calls.put_nowait(call)
        try:
            return await answer
        finally:
            self._waiting.pop(call.number, None)

    async def _read_answers(self, channel: grpc.aio.Channel) -> None:
        stream = ControlStub(channel).Calls()
        asking = asyncio.create_task(self._write_calls(stream))
        try:
            async for batch in stream:
                async for answer in cooperative_iter(batch.answers, _CALLS_PER_TURN):
                    self._deliver_answer(answer)
        finally:
            stream.cancel()
            await cancel_and_wait(asking)

    def _fail_waiting(self, task: "asyncio.Task[None]") -> None:
        error = None if task.cancelled() else task.exception()
        code, why = grpc.StatusCode.UNAVAILABLE, str(error or "")
        if isinstance(error, grpc.aio.AioRpcError):
            code = error.code() if error.code() in _REJECTIONS else code
            why = error.details()
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_exception(
                    _rpc_error(code, why or "the connection to the manager ended", error)
                )

    async def _write_calls(
        self, stream: "grpc.aio.StreamStreamCall[api.CallBatch, api.CallAnswerBatch]"
    ) -> None:
        while together := await _next_batch(self._calls):
            # Skip calls that were cancelled or timed out while queued.
            wanted = [call for call in together if call.number in self._waiting]
            if wanted:
                await stream.write(api.CallBatch(calls=wanted))

    def _deliver_answer(self, answer: api.CallAnswer) -> None:
        waiting = self._waiting.get(answer.number)
        if waiting is not None and not waiting.done():
            waiting.set_result(answer)

    async def close(self) -> None:
        await cancel_and_wait(self._task)


async def _next_batch(queue: "asyncio.Queue[_Item | None]") -> list[_Item]:
    """Wait for at least one item and return a batch. Return [] once the queue is closed."""
    items: list[_Item] = []
    size = 0
    item = await queue.get()
    while item is not None:
        items.append(item)
        size += item.ByteSize()
        if queue.empty() or size >= _MESSAGE_BYTES:
            return items
        item = queue.get_nowait()
    if items:
        queue.put_nowait(None)
    return items


def _rpc_error(
    code: grpc.StatusCode, details: str, cause: BaseException | None = None
) -> grpc.aio.AioRpcError:
    trailers = grpc.aio.Metadata(*(trailers_of(cause) if cause else ()))
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), trailers, details=details)
