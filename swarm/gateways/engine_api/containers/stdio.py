"""Relay a process's standard streams over a hijacked connection, for `attach` and `exec`."""

from __future__ import annotations

import queue
import socket
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, field

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.attach_input import STDIN_READ_BYTES, InputQueue
from swarm.gateways.engine_api import protocol
from swarm.host.sockets.listener import is_closed
from swarm.model.containers.detach_keys import DETACH_KEYS, DetachKeys

_DISCONNECT_POLL_S = 1.0
# How long to wait for the client to disconnect after the process exits.
_CLOSE_TIMEOUT_S = 5.0

# Sends output to the Docker client. It takes the number of a stream, and the data.
Write = Callable[[int, bytes], None]


@dataclass
class Streams:
    """The standard streams that a client attaches to.

    If `raw` is set, output is sent without the frame headers that separate stdout from stderr.
    """

    stdin: bool
    outputs: Collection[int] = (protocol.STDOUT, protocol.STDERR)
    raw: bool = False
    # The key sequence that detaches the client. It is empty if the process has no TTY.
    keys: DetachKeys = field(default_factory=lambda: DetachKeys(""))

    @property
    def content_type(self) -> str:
        return protocol.RAW if self.raw else protocol.MULTIPLEXED

    def encode(self, stream: int, data: bytes) -> bytes:
        if not data or stream not in self.outputs:
            return b""
        return data if self.raw else protocol.frame(stream, data)


def detach_keys(text: str, *, tty: bool) -> DetachKeys:
    """Parse a detach key sequence such as "ctrl-p,ctrl-q". Use the default if `text` is empty.

    Without a TTY, detaching is disabled. Raise ValueError if the sequence is invalid.
    """
    return DetachKeys((text or DETACH_KEYS) if tty else "")


class Relay:
    """Forwards input, output and terminal resizes between one Docker client and one process."""

    def __init__(self) -> None:
        self._size = api.TerminalSize()
        self._input = InputQueue()
        self._is_attached = threading.Event()
        self._client_left = False

    def resize(self, rows: int, columns: int) -> None:
        """Record the client's terminal size, and forward it if the process is attached."""
        self._size = api.TerminalSize(rows=rows, columns=columns)
        if self._is_attached.is_set():
            with suppress(queue.Full):  # It is safe to drop a resize, as the next one replaces it.
                self._input.put_nowait(api.AttachInput(size=self._size))

    def serve(
        self,
        client: Client,
        connection: socket.socket,
        streams: Streams,
        talk: Callable[[Write], None],
    ) -> None:
        """Call `talk` while a thread forwards stdin from `connection`, then close the connection.

        If the Docker client disconnects or detaches, the gRPC `client` is closed to interrupt
        `talk`.
        """

        def write(stream: int, data: bytes) -> None:
            connection.sendall(streams.encode(stream, data))

        typing = threading.Thread(
            target=self._forward_stdin, args=(client, connection, streams), daemon=True
        )
        typing.start()
        try:
            talk(write)
        except (SwarmError, ValueError) as error:  # A closed channel raises ValueError.
            if not self._client_left:
                write(protocol.STDERR, f"{error}\n".encode())
        finally:
            _close_gracefully(connection)
            typing.join()
            self._input = InputQueue()

    def exchange(self, client: Client, start: api.AttachStart, write: Write) -> api.AttachExit:
        """Attach to a process, pass its output to `write`, and return how the process ended."""
        try:
            for output in client.tasks.attach(self._input_messages(start)):
                if output.HasField("exit"):
                    return output.exit
                if output.HasField("attached"):
                    self._is_attached.set()
                elif output.stderr:
                    write(protocol.STDERR, output.stderr)
                else:
                    write(protocol.STDOUT, output.stdout)
            raise SwarmError("The connection to the container was lost.")
        finally:
            # End the input stream, or gRPC's thread would wait for requests forever.
            self._is_attached.set()
            with suppress(queue.Full):
                self._input.put_nowait(None)

    def _input_messages(self, start: api.AttachStart) -> Iterator[api.AttachInput]:
        yield api.AttachInput(start=start)
        self._is_attached.wait()
        yield api.AttachInput(size=self._size)
        yield from self._input.iter_messages()

    def _forward_stdin(self, client: Client, connection: socket.socket, streams: Streams) -> None:
        """Forward the client's stdin to the process.

        After EOF, wait for the client to disconnect, because it may still be reading output.
        """
        with suppress(OSError):
            while typed := connection.recv(STDIN_READ_BYTES):
                data, has_detached = streams.keys.feed(typed) if streams.stdin else (b"", False)
                if data:
                    self._queue_input(data, connection)
                if has_detached:
                    connection.shutdown(socket.SHUT_RDWR)
            if streams.stdin:
                self._queue_input(api.AttachInput(stdin_end=api.StdinEnd()), connection)
            while not is_closed(connection, _DISCONNECT_POLL_S):
                pass
        self._client_left = True
        client.close()

    def _queue_input(self, message: bytes | api.AttachInput, connection: socket.socket) -> None:
        """Queue input, blocking if the queue is full. Raise OSError if the client disconnects."""
        while True:
            try:
                self._input.put(message, timeout=_DISCONNECT_POLL_S)
                return
            except queue.Full:
                if is_closed(connection):
                    raise BrokenPipeError from None


def _close_gracefully(connection: socket.socket) -> None:
    """Half-close the connection and wait for the client to close its side.

    A full close while the client is still sending could discard output that it hasn't read yet.
    """
    with suppress(OSError):
        connection.shutdown(socket.SHUT_WR)
        is_closed(connection, _CLOSE_TIMEOUT_S)
        connection.shutdown(socket.SHUT_RDWR)
