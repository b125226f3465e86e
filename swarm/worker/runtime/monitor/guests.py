"""The monitor's handling of clients that are attached to a task's standard streams."""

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
        # Output that is held for the first client, or None if no client is expected.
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
        return all(len(guest.unsent) < WAITING_BYTES_MAX for guest in self._clients.values())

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
        for guest in list(self._clients.values()):
            guest.unsent += shown
            self._flush_client(guest)

    def close(self) -> None:
        """Stop accepting clients after the task has exited.

        A forked child sends the remaining output to each slow client, so the monitor can exit
        without losing data.
        """
        self._listener.close()
        for guest in self._clients.values():
            if guest.unsent and os.fork() == 0:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
                kept = guest.connection.fileno()
                os.closerange(0, kept)
                os.closerange(kept + 1, 1024)
                guest.connection.setblocking(True)
                try:
                    guest.connection.sendall(guest.unsent)
                finally:
                    os._exit(0)

    def _accept_client(self, _descriptor: int, _mask: int) -> None:
        try:
            connection, _ = self._listener.accept()
        except OSError:
            return  # The client disconnected before it was accepted.
        connection.setblocking(False)
        guest = Client(connection, encode_frame(WELCOME) + (self._held or b""))
        self._held = None
        self._clients[connection.fileno()] = guest
        self.selector.register(connection, selectors.EVENT_READ, self._handle_event)
        self._flush_client(guest)

    def _handle_event(self, descriptor: int, mask: int) -> None:
        guest = self._clients.get(descriptor)
        if guest is not None and mask & selectors.EVENT_WRITE:
            self._flush_client(guest)
        if descriptor in self._clients and mask & selectors.EVENT_READ:
            self._read_client(self._clients[descriptor])

    def _flush_client(self, guest: Client) -> None:
        try:
            guest.unsent = guest.unsent[guest.connection.send(guest.unsent) :]
        except BlockingIOError:
            pass
        except OSError:
            self._drop_client(guest)
            return
        self._update_selector(guest)

    def _read_client(self, guest: Client) -> None:
        try:
            data = guest.connection.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._drop_client(guest)
            return
        frames, guest.received = split_frames(guest.received + data)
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
        for guest in list(self._clients.values()):
            self._update_selector(guest)

    def _update_selector(self, guest: Client) -> None:
        """Poll a client for reads while the input buffer has room, and for pending writes."""
        events = selectors.EVENT_READ if len(self._input) < WAITING_BYTES_MAX else 0
        events |= selectors.EVENT_WRITE if guest.unsent else 0
        known = guest.connection in self.selector.get_map()
        if events and known:
            self.selector.modify(guest.connection, events, self._handle_event)
        elif events:
            self.selector.register(guest.connection, events, self._handle_event)
        elif known:
            self.selector.unregister(guest.connection)

    def _drop_client(self, guest: Client) -> None:
        self._clients.pop(guest.connection.fileno(), None)
        if guest.connection in self.selector.get_map():
            self.selector.unregister(guest.connection)
        guest.connection.close()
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
