"""Serves gRPC on a connection that we have opened ourselves, with h2 for HTTP/2.

The gRPC library can't use such a connection. It also waits for each message that it sends, and
BuildKit's protocol has three for each file of a context.

Source: github.com/grpc/grpc, doc/PROTOCOL-HTTP2.md.
"""

from __future__ import annotations

import asyncio
import logging
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import TypeVar
from urllib.parse import quote

from google.protobuf.message import DecodeError, Message
from grpc import StatusCode
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import H2Error
from h2.settings import SettingCodes, Settings

from swarm.host.background import cancel_and_wait

log = logging.getLogger(__name__)

# A message begins with a flag for compression, and its length.
_PREFIX = struct.Struct(">?I")
_MESSAGE_BYTES_MAX = 4 << 20  # This is gRPC's default.
_HEADERS_BYTES_MAX = 1 << 20  # The headers hold each path of the Dockerfile.
_CALLS_MAX = 1000
_CALL_WINDOW_BYTES = 65_535  # This is HTTP/2's default.
_READ_BYTES = 8 << 10  # Parsing this much doesn't delay the agent's other work.
_RESPONSE_HEADERS = ((":status", "200"), ("content-type", "application/grpc"))

_Request = TypeVar("_Request", bound=Message)
Handler = Callable[["Call"], Awaitable[None]]


class CallError(Exception):
    """Ends a call with this status."""

    def __init__(self, code: StatusCode, message: str) -> None:
        super().__init__(message)
        self.code = code


class Call:
    """One call of the client. One task may send while another one receives."""

    def __init__(self, server: GrpcServer, stream_id: int, headers: list[tuple[str, str]]) -> None:
        self.headers = headers
        self._server = server
        self._stream_id = stream_id
        # Holds the data that has arrived, and None at its end. Flow control limits its size.
        self.unread = asyncio.Queue[events.DataReceived | None]()

    async def receive_all(self, kind: type[_Request]) -> AsyncIterator[_Request]:
        """Yield the client's messages. Raise CallError if one is invalid or too large."""
        received = bytearray()
        while (event := await self.unread.get()) is not None:
            self._server.acknowledge_data(event)
            received += event.data
            while len(received) >= _PREFIX.size:
                is_compressed, size = _PREFIX.unpack_from(received)
                if is_compressed or size > _MESSAGE_BYTES_MAX:
                    raise CallError(StatusCode.INTERNAL, "a message is compressed or too large")
                if len(received) < (end := _PREFIX.size + size):
                    break
                try:
                    yield kind.FromString(bytes(received[_PREFIX.size : end]))
                except DecodeError:
                    raise CallError(StatusCode.INTERNAL, "a message is invalid") from None
                del received[:end]

    async def receive_one(self, kind: type[_Request]) -> _Request:
        return await anext(self.receive_all(kind), kind())

    async def send_all(self, messages: Iterable[Message]) -> None:
        """Send the messages in as few frames as possible."""
        contents = (message.SerializeToString() for message in messages)
        parts = (part for one in contents for part in (_PREFIX.pack(False, len(one)), one))
        await self._server.send_data(self._stream_id, b"".join(parts))


class GrpcServer:
    """Serves one connection. Each key of `handler_by_path` has the form /SERVICE/METHOD."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        handler_by_path: Mapping[str, Handler],
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._handler_by_path = handler_by_path
        self._call_by_stream: dict[int, tuple[Call, asyncio.Task[None]]] = {}
        self._may_send = asyncio.Event()
        # Older engines send paths as they are, and name no host.
        self._h2 = H2Connection(H2Configuration(client_side=False, validate_inbound_headers=False))
        limits = {
            SettingCodes.MAX_CONCURRENT_STREAMS: _CALLS_MAX,
            SettingCodes.MAX_HEADER_LIST_SIZE: _HEADERS_BYTES_MAX,
        }
        self._h2.local_settings = Settings(client=False, initial_values=limits)
        self._h2.decoder.max_header_list_size = _HEADERS_BYTES_MAX

    async def serve(self) -> None:
        """Answer calls until the connection ends or breaks the protocol, and then close it."""
        try:
            self._h2.initiate_connection()
            # A call that doesn't read its data must not hold up the others.
            self._h2.increment_flow_control_window(_CALLS_MAX * _CALL_WINDOW_BYTES)
            self._flush()
            while data := await self._reader.read(_READ_BYTES):
                for event in self._h2.receive_data(data):
                    self._handle_event(event)
                self._flush()
                await self._writer.drain()
                await asyncio.sleep(0)
        except (OSError, H2Error) as error:
            log.debug("The builder's session has ended: %r", error)
        finally:
            self._writer.close()
            await cancel_and_wait(*(task for _, task in self._call_by_stream.values()))

    def acknowledge_data(self, event: events.DataReceived) -> None:
        with suppress(H2Error):
            self._h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        self._flush()

    async def send_data(self, stream_id: int, data: bytes) -> None:
        done = 0
        while done < len(data):
            if (window := self._h2.local_flow_control_window(stream_id)) <= 0:
                self._may_send.clear()
                await self._may_send.wait()
                continue
            end, frame_bytes = min(len(data), done + window), self._h2.max_outbound_frame_size
            for start in range(done, end, frame_bytes):
                self._h2.send_data(stream_id, data[start : min(start + frame_bytes, end)])
            done = end
            self._flush()
            await self._writer.drain()

    def _flush(self) -> None:
        if (data := self._h2.data_to_send()) and not self._writer.is_closing():
            self._writer.write(data)

    def _handle_event(self, event: events.Event) -> None:
        if isinstance(event, events.WindowUpdated | events.RemoteSettingsChanged):
            self._may_send.set()
        elif isinstance(event, events.RequestReceived):
            self._start_call(event)
        elif isinstance(event, events.DataReceived | events.StreamEnded | events.StreamReset):
            call, task = self._call_by_stream.get(event.stream_id, (None, None))
            if isinstance(event, events.DataReceived):
                if call is None or not event.data:
                    self.acknowledge_data(event)
                else:
                    call.unread.put_nowait(event)
            elif call is not None and isinstance(event, events.StreamEnded):
                call.unread.put_nowait(None)
            elif task is not None:
                task.cancel()

    def _start_call(self, event: events.RequestReceived) -> None:
        headers = [
            (k.decode(errors="replace"), v.decode(errors="replace")) for k, v in event.headers
        ]
        call = Call(self, event.stream_id, headers)
        task = asyncio.create_task(self._answer_call(event.stream_id, call))
        self._call_by_stream[event.stream_id] = call, task
        task.add_done_callback(lambda _: self._forget_call(event.stream_id))

    async def _answer_call(self, stream_id: int, call: Call) -> None:
        with suppress(H2Error):  # The client has ended the call or the connection.
            self._h2.send_headers(stream_id, _RESPONSE_HEADERS)
            self._flush()
            code, message = await self._run_handler(call)
            trailers = (("grpc-status", str(code.value[0])), ("grpc-message", quote(message)))
            self._h2.send_headers(stream_id, trailers, end_stream=True)
            self._h2.reset_stream(stream_id)  # The client may not have ended its half yet.

    async def _run_handler(self, call: Call) -> tuple[StatusCode, str]:
        path = dict(call.headers).get(":path", "")
        if path not in self._handler_by_path:
            return StatusCode.UNIMPLEMENTED, "unknown method"
        try:
            await self._handler_by_path[path](call)
        except CallError as error:
            return error.code, str(error)
        except (H2Error, ConnectionError):
            return StatusCode.CANCELLED, "the call has ended"
        except Exception:
            log.exception("The builder's call %s has failed", path)
            return StatusCode.UNKNOWN, "The node has failed to answer. Look in its log."
        return StatusCode.OK, ""

    def _forget_call(self, stream_id: int) -> None:
        call, _ = self._call_by_stream.pop(stream_id)
        while not call.unread.empty():
            if (event := call.unread.get_nowait()) is not None:
                self.acknowledge_data(event)
        self._flush()
