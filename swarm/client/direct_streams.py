"""The calls that move much data. If the task runs on this machine, the data bypasses swarmd.

`swarm.model.calls.direct_streams` describes the protocol. The gRPC call always has the outcome, so
an error of the direct connection only ends the data.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Generator, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import chain

from swarm import api
from swarm.client.connection import Connection, Stubs
from swarm.model.calls.direct_streams import (
    FRAME_HEADER,
    IMAGE_STORE,
    SEND_BUFFER_BYTES,
    TOKEN_BYTES,
    stream_socket_of,
)
from swarm.model.messages import copy_with

_CHUNK_BYTES = 1 << 20
# A healthy agent answers within a millisecond. Otherwise the data goes through swarmd.
_TOKEN_TIMEOUT_S = 1.0


def attach(connection: Connection, inputs: Iterator[api.AttachInput]) -> Iterator[api.AttachOutput]:
    """Make the call `Attach`, and yield its output."""
    first = copy_with(next(inputs, api.AttachInput()))
    with _open_stream(connection, first.start.reference) as stream:
        if stream is None:
            yield from connection.exchange(lambda s: s.control.Attach, chain([first], inputs))
        else:
            first.start.stream_token = stream.token
            yield from _attach_directly(connection, first, inputs, stream)


def _attach_directly(
    connection: Connection,
    first: api.AttachInput,
    inputs: Iterator[api.AttachInput],
    stream: _Stream,
) -> Iterator[api.AttachOutput]:
    answer = api.AttachOutput()
    has_answer, is_over = threading.Event(), threading.Event()

    def send_inputs() -> Iterator[api.AttachInput]:
        yield first
        has_answer.wait()
        # A manager of the last release drops the token on the way to the agent.
        if not answer.attached.is_direct:
            yield from inputs
            return
        stream.send_all(chain.from_iterable(_to_frame(one.SerializeToString()) for one in inputs))
        is_over.wait()  # The end of the call could overtake the last input.

    try:
        outputs = connection.exchange(lambda s: s.control.Attach, send_inputs())
        for output in outputs:
            is_first = not has_answer.is_set()
            if is_first:
                answer.CopyFrom(output)
                has_answer.set()
            yield output
            if is_first and answer.attached.is_direct:
                yield from map(api.AttachOutput.FromString, stream.read_frames())
    finally:
        has_answer.set()
        is_over.set()


def read_files(
    connection: Connection, request: api.ReadFilesRequest
) -> tuple[api.PathStat, Iterator[bytes]]:
    """Make the call `ReadFiles`. Return the path's metadata, and the chunks of its archive."""
    found = api.PathStat()

    def read_chunks() -> Iterator[bytes]:
        with _open_stream(connection, request.task_id) as stream:
            request.stream_token = stream.token if stream else b""
            pieces = connection.follow(lambda s: s.control.ReadFiles, request, resume=False)
            first = next(pieces)
            found.CopyFrom(first.stat)
            yield b""
            if stream and first.is_direct:
                yield from stream.read_chunks()
            yield from (piece.data for piece in pieces)

    next(chunks := read_chunks())
    return found, chunks


def write_files(
    connection: Connection, first: api.WriteFilesRequest, archive: Iterable[bytes]
) -> None:
    """Make the call `WriteFiles`."""
    with _open_stream(connection, first.task_id) as stream:
        first.stream_token = stream.token if stream else b""

        def send_requests() -> Iterator[api.WriteFilesRequest]:
            yield first
            if stream is None:
                yield from (api.WriteFilesRequest(data=data) for data in archive)
            else:
                stream.send_all(archive)

        connection.call_once(lambda s: s.control.WriteFiles(send_requests()), current=True)


def load_images(
    connection: Connection, requests: Iterator[api.LoadImageRequest], timeout_s: float
) -> api.LoadImageResponse:
    """Make the call `LoadImage`."""
    first = copy_with(next(requests, api.LoadImageRequest()))

    def send_requests(stream: _Stream | None) -> Iterator[api.LoadImageRequest]:
        first.stream_token = stream.token if stream else b""
        yield first
        if stream is None:
            yield from requests
        else:
            stream.send_all(request.data for request in requests)

    def call(stubs: Stubs) -> api.LoadImageResponse:
        # Only now is the manager chosen, whose own agent stores the images.
        with _open_stream(connection, IMAGE_STORE) as stream:
            return stubs.control.LoadImage(send_requests(stream), timeout_s)

    return connection.call_once(call, current=True)


def save_images(
    connection: Connection, request: api.SaveImageRequest
) -> Iterator[api.SaveImageResponse]:
    """Make the call `SaveImage`, and yield the parts of its archive."""
    with _open_stream(connection, IMAGE_STORE) as stream:
        request.stream_token = stream.token if stream else b""
        for answer in connection.follow(lambda s: s.control.SaveImage, request, resume=False):
            if stream and answer.is_direct:
                yield from (api.SaveImageResponse(data=data) for data in stream.read_chunks())
            else:
                yield answer


class _Stream:
    """A connection to the agent. One thread may send while another one reads."""

    def __init__(self, sock: socket.socket, token: bytes) -> None:
        self._sock = sock
        self.token = token

    def send_all(self, chunks: Iterable[bytes]) -> None:
        """Send the chunks and then the end of the stream. Stop if the agent has closed it."""
        for data in chunks:
            try:
                self._sock.sendall(data, socket.MSG_NOSIGNAL)
            except OSError:
                return
        with suppress(OSError):
            self._sock.shutdown(socket.SHUT_WR)

    def read_chunks(self) -> Iterator[bytes]:
        while data := self._read_full(_CHUNK_BYTES):
            yield data

    def read_frames(self) -> Iterator[bytes]:
        while len(header := self._read_full(FRAME_HEADER.size)) == FRAME_HEADER.size:
            (size,) = FRAME_HEADER.unpack(header)
            if len(content := self._read_full(size)) == size:
                yield content

    def _read_full(self, size: int) -> bytes:
        """Return `size` bytes, or fewer if the stream ends."""
        parts: list[bytes] = []
        with suppress(ConnectionError):
            while size and (data := self._sock.recv(size, socket.MSG_WAITALL)):
                parts.append(data)
                size -= len(data)
        return b"".join(parts)


@contextmanager
def _open_stream(connection: Connection, task_id: str) -> Generator[_Stream | None]:
    """Yield a connection to the task's agent, or None if the task doesn't run on this machine."""
    swarmd_socket = connection.find_own_socket()
    if swarmd_socket is None or not task_id:
        yield None
        return
    with socket.socket(socket.AF_UNIX) as sock, ExitStack() as stack:
        token = b""
        with suppress(OSError):
            sock.settimeout(_TOKEN_TIMEOUT_S)
            sock.connect(stream_socket_of(swarmd_socket))
            stack.callback(sock.shutdown, socket.SHUT_RDWR)  # This wakes a thread that sends.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SEND_BUFFER_BYTES)
            sock.sendall(b"".join(_to_frame(task_id.encode())), socket.MSG_NOSIGNAL)
            token = sock.recv(TOKEN_BYTES)
            sock.settimeout(None)
        yield _Stream(sock, token) if len(token) == TOKEN_BYTES else None


def _to_frame(content: bytes) -> tuple[bytes, bytes]:
    return FRAME_HEADER.pack(len(content)), content
