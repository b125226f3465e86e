"""The agent's socket for the data of `cp`, `exec` and images, for clients on the same machine.

A connection grants nothing. It stays unread until a call that a manager has authorized names its
token, and ends with that call. `swarm.model.calls.direct_streams` describes the protocol.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Container, Generator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import cast

from google.protobuf.message import DecodeError

from swarm import api
from swarm.host.background import Background
from swarm.host.byte_stream import ByteStream
from swarm.host.sockets.listener import Listener
from swarm.host.sockets.unix_path import check_path, listen_at
from swarm.model.calls.direct_streams import (
    FRAME_HEADER,
    IMAGE_STORE,
    SEND_BUFFER_BYTES,
    TOKEN_BYTES,
)
from swarm.model.limits import REQUEST_BYTES_MAX
from swarm.worker.attach import Call

log = logging.getLogger(__name__)

# A connection is closed if no call has claimed it by then. A client's call gives up sooner.
_CLAIM_TIMEOUT_S = 60.0
# Further clients send their data through swarmd.
_UNCLAIMED_MAX = 256
_TASK_ID_BYTES_MAX = 256


class DirectStream(ByteStream):
    """A connection to a client."""

    async def read_frame(self, bytes_max: int) -> bytes | None:
        """Return a frame's content. Return None at the end, or if it is cut off or too long."""
        with suppress(OSError):
            if len(header := await self.read_full(FRAME_HEADER.size)) == FRAME_HEADER.size:
                (size,) = FRAME_HEADER.unpack(header)
                if size <= bytes_max and len(content := await self.read_full(size)) == size:
                    return content
        return None

    async def write_frame(self, content: bytes) -> None:
        await self.write(FRAME_HEADER.pack(len(content)))
        await self.write(content)

    def shut_down(self, how: int) -> None:
        with suppress(OSError), socket.socket(fileno=os.dup(self.fileno())) as sock:
            sock.shutdown(how)


class DirectStreams:
    """Holds the connections of clients until their calls arrive."""

    def __init__(self, task_ids: Container[str] = ()) -> None:
        self._task_ids = task_ids
        self._unclaimed_count = 0
        # Maps a task's id and a token to the connection, and to the event of its claim.
        self._offers: dict[tuple[str, bytes], tuple[DirectStream, asyncio.Event]] = {}

    async def serve(self, path: Path, group: str = "") -> None:
        """Accept connections until cancelled. Without the socket, clients are only slower."""
        try:
            check_path(path, group, advice="choose another --socket")
            listening = listen_at(path, group)
        except OSError as error:
            log.warning("cp and exec will be slower on this node: %s", error)
            return
        offering = Background()

        def accept(sock: socket.socket) -> None:
            with sock:
                if self._unclaimed_count < _UNCLAIMED_MAX:
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
                    self._unclaimed_count += 1
                    offering.spawn(self._offer_stream(sock.dup()))

        try:
            with closing(Listener(listening, accept)):
                await asyncio.Future()
        finally:
            path.unlink(missing_ok=True)  # noqa: ASYNC240 - it is in /run
            await offering.cancel()

    async def _offer_stream(self, sock: socket.socket) -> None:
        stream, claimed, key = DirectStream(sock.detach()), asyncio.Event(), None
        try:
            with suppress(OSError):  # This includes the timeout.
                async with asyncio.timeout(_CLAIM_TIMEOUT_S):
                    named = await stream.read_frame(_TASK_ID_BYTES_MAX) or b""
                    task_id = named.decode(errors="replace")
                    if task_id == IMAGE_STORE or task_id in self._task_ids:
                        key = task_id, os.urandom(TOKEN_BYTES)
                        self._offers[key] = stream, claimed
                        await stream.write(key[1])
                        await claimed.wait()
        finally:
            self._unclaimed_count -= 1
            if key is None or self._offers.pop(key, None):
                stream.close()

    @contextmanager
    def claim_stream(self, task_id: str, token: bytes) -> Generator[DirectStream | None]:
        """Yield the connection that has this token, or None. It is closed after the block."""
        if (offer := self._offers.pop((task_id, token), None)) is None:
            yield None
            return
        stream, claimed = offer
        claimed.set()
        with closing(stream):
            yield stream

    @contextmanager
    def divert_call(self, call: Call, request: api.AttachRequest) -> Generator[Call]:
        """Yield a call that uses the request's connection, or else the call itself."""
        with self.claim_stream(request.task_id, request.stream_token) as stream:
            yield call if stream is None else cast("Call", _DirectCall(call, stream))


class _DirectCall:
    """Stands in for the call `Attach`. Only its first and its last output go to the manager."""

    def __init__(self, call: Call, stream: DirectStream) -> None:
        self._call = call
        self._stream = stream
        self.done_writing = call.done_writing
        self.add_done_callback = call.add_done_callback
        # The manager ends the call if the client has lost its rights.
        call.add_done_callback(lambda _: stream.shut_down(socket.SHUT_RDWR))

    async def read(self) -> api.AttachInput | None:
        """Return the client's next message, or None if its input has ended or is damaged."""
        content = await self._stream.read_frame(REQUEST_BYTES_MAX)
        with suppress(DecodeError):
            return None if content is None else api.AttachInput.FromString(content)
        return None

    async def write(self, output: api.AttachOutput) -> None:
        if output.HasField("attached"):
            output.attached.is_direct = True
            await self._call.write(output)
        elif output.HasField("exit"):
            self._stream.shut_down(socket.SHUT_WR)
            await self._call.write(output)
        else:
            try:
                await self._stream.write_frame(output.SerializeToString())
            except OSError as error:
                raise asyncio.InvalidStateError("the call has ended") from error
