"""Serves the clients that are attached to a task's standard streams."""

from __future__ import annotations

import fcntl
import os
import selectors
import signal
import socket
import struct
import termios
import time

from swarm.worker.runtime.monitor.frames import (
    READ_BYTES,
    SIZE,
    SIZES,
    STDIN,
    STDIN_END,
    WELCOME,
    encode_frame,
    split_frames,
)

HOLD_S = 10.0
# At most this much data is buffered for a slow reader before the writer is blocked.
WAITING_BYTES_MAX = 64 * 1024


class AttachedClients:
    """Sends a task's output to its attached clients and forwards their input to the task."""

    def __init__(
        self, listener: socket.socket, stdin: int | None, tty: bool, attach_first: bool
    ) -> None:
        self.selector = selectors.EpollSelector()
        self._listener = listener
        self._stdin = stdin
        self._tty = tty
        self._attach_first = attach_first
        self._clients: dict[int, Client] = {}
        self._input = b""  # Client input that the task has not read yet.
        self._input_ended = False
        # Task output buffered until the first client attaches, or None if no client is expected.
        self._held: bytes | None = b"" if attach_first else None
        self._held_until = time.monotonic() + HOLD_S
        listener.setblocking(False)
        self.selector.register(listener, selectors.EVENT_READ, self._accept_client)
        if stdin is not None:
            os.set_blocking(stdin, False)

    def have_room(self) -> bool:
        """Return True if every client's buffer has room for more output."""
        if self._held is not None and len(self._held) >= WAITING_BYTES_MAX:
            return False
        return all(len(client.unsent) < WAITING_BYTES_MAX for client in self._clients.values())

    def timeout_s(self) -> float | None:
        """Return how long to keep waiting for the first client, or None if none is expected."""
        if self._held is None:
            return None
        left_s = self._held_until - time.monotonic()
        if left_s <= 0:
            self._held = None
        return max(0.0, left_s)

    def send_output(self, stream: bytes, data: bytes) -> None:
        """Send a chunk of the task's output to all attached clients."""
        shown = encode_frame(stream, data)
        if self._held is not None:
            self._held += shown
        for client in list(self._clients.values()):
            client.unsent += shown
            self._flush_client(client)

    def close(self) -> None:
        """Stop accepting clients after the task has exited.

        A forked child sends the remaining output to each slow client, so the monitor can exit
        without losing data.
        """
        self._listener.close()
        for client in self._clients.values():
            if client.unsent and os.fork() == 0:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
                kept = client.connection.fileno()
                os.closerange(0, kept)
                os.closerange(kept + 1, 1024)
                client.connection.setblocking(True)
                try:
                    client.connection.sendall(client.unsent)
                finally:
                    os._exit(0)

    def _accept_client(self, _descriptor: int, _mask: int) -> None:
        try:
            connection, _ = self._listener.accept()
        except OSError:
            return  # The client disconnected before it was accepted.
        connection.setblocking(False)
        client = Client(connection, encode_frame(WELCOME) + (self._held or b""))
        self._held = None
        self._clients[connection.fileno()] = client
        self.selector.register(connection, selectors.EVENT_READ, self._handle_event)
        self._flush_client(client)

    def _handle_event(self, descriptor: int, mask: int) -> None:
        client = self._clients.get(descriptor)
        if client is not None and mask & selectors.EVENT_WRITE:
            self._flush_client(client)
        if descriptor in self._clients and mask & selectors.EVENT_READ:
            self._read_client(self._clients[descriptor])

    def _flush_client(self, client: Client) -> None:
        try:
            client.unsent = client.unsent[client.connection.send(client.unsent) :]
        except BlockingIOError:
            pass
        except OSError:
            self._drop_client(client)
            return
        self._update_selector(client)

    def _read_client(self, client: Client) -> None:
        try:
            data = client.connection.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._drop_client(client)
            return
        frames, client.received = split_frames(client.received + data)
        for kind, content in frames:
            if kind == STDIN and self._stdin is not None and not self._input_ended:
                self._input += content
            elif kind == STDIN_END:
                self._end_stdin()
            elif kind == SIZE and self._tty and self._stdin is not None:
                fcntl.ioctl(self._stdin, termios.TIOCSWINSZ, _pack_winsize(content))
        self._flush_stdin()

    def _flush_stdin(self, _descriptor: int = 0, _mask: int = 0) -> None:
        """Write as much buffered input to the task's stdin as is possible without blocking."""
        if self._stdin is None:
            return
        try:
            if self._input:
                self._input = self._input[os.write(self._stdin, self._input) :]
        except BlockingIOError:
            pass
        except OSError:  # The task has closed its stdin.
            self._input, self._input_ended = b"", True
        waits = self._stdin in self.selector.get_map()
        if self._input and not waits:
            self.selector.register(self._stdin, selectors.EVENT_WRITE, self._flush_stdin)
        elif not self._input and waits:
            self.selector.unregister(self._stdin)
        if self._input_ended and not self._input and not self._tty:
            os.close(self._stdin)
            self._stdin = None
        for client in list(self._clients.values()):
            self._update_selector(client)

    def _update_selector(self, client: Client) -> None:
        """Update which socket events to poll for a client, based on the state of the buffers."""
        events = selectors.EVENT_READ if len(self._input) < WAITING_BYTES_MAX else 0
        events |= selectors.EVENT_WRITE if client.unsent else 0
        known = client.connection in self.selector.get_map()
        if events and known:
            self.selector.modify(client.connection, events, self._handle_event)
        elif events:
            self.selector.register(client.connection, events, self._handle_event)
        elif known:
            self.selector.unregister(client.connection)

    def _drop_client(self, client: Client) -> None:
        self._clients.pop(client.connection.fileno(), None)
        if client.connection in self.selector.get_map():
            self.selector.unregister(client.connection)
        client.connection.close()
        if not self._clients:
            # Close stdin now, because a client that was killed never sends STDIN_END.
            self._end_stdin()
            self._flush_stdin()

    def _end_stdin(self) -> None:
        self._input_ended |= self._attach_first and not self._tty


class Client:
    """The connection and buffers of one attached client."""

    def __init__(self, connection: socket.socket, unsent: bytes) -> None:
        self.connection = connection
        self.unsent = unsent
        self.received = b""  # Holds an incomplete frame until the rest arrives.


def _pack_winsize(size: bytes) -> bytes:
    """Convert a SIZE frame to the kernel's `struct winsize`, with zero pixel dimensions."""
    return struct.pack("HHHH", *SIZES.unpack(size), 0, 0)
