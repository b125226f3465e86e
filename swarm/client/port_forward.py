"""Relays a local TCP connection to a port inside a task, over the call `Attach`."""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import suppress

from swarm import api
from swarm.client.client import Client
from swarm.client.errors import SwarmError

_READ_BYTES = 256 << 10


def check_forwarding(client: Client, task_id: str, port: int) -> None:
    """Raise SwarmError if the caller may not or can't reach the task. Nothing connects to it."""
    is_over = threading.Event()

    def read_inputs() -> Iterator[api.AttachInput]:
        yield api.AttachInput(start=api.AttachStart(reference=task_id, port=port))
        is_over.wait()

    try:
        first = next(client.tasks.attach(read_inputs()), api.AttachOutput())
    finally:
        is_over.set()
    if not first.HasField("attached"):
        raise SwarmError(first.exit.message or "The connection to the task was lost.")


def forward_connection(client: Client, task_id: str, port: int, sock: socket.socket) -> None:
    """Relay a blocking socket until both directions have ended. The caller closes it.

    Raise SwarmError if the task's side fails, and OSError if the socket does. Closing the socket
    then resets it, so that its peer doesn't take a partial answer for a complete one.
    """
    is_over = threading.Event()
    local_errors: list[OSError] = []

    def read_inputs() -> Iterator[api.AttachInput]:
        # gRPC runs this in a thread, and reads on only when the previous message has been sent.
        yield api.AttachInput(start=api.AttachStart(reference=task_id, port=port))
        yield api.AttachInput(size=api.TerminalSize())
        try:
            while data := sock.recv(_READ_BYTES):
                yield api.AttachInput(stdin=data)
        except OSError as error:
            local_errors.append(error)
            return
        if not is_over.is_set():
            yield api.AttachInput(stdin_end=api.StdinEnd())
            # The end of the requests would end the call, and cut off the task's answer.
            is_over.wait()

    _set_reset_on_close(sock, enabled=True)
    try:
        for output in client.tasks.attach(read_inputs()):
            match output.WhichOneof("kind"):
                case "stdout":
                    sock.sendall(output.stdout)
                case "stdout_end":
                    sock.shutdown(socket.SHUT_WR)
                case "exit" if output.exit.message:
                    raise SwarmError(output.exit.message)
                case "exit":
                    _set_reset_on_close(sock, enabled=False)
                    return
                case _:
                    pass
        raise (
            local_errors[0] if local_errors else SwarmError("The connection to the task was lost.")
        )
    finally:
        is_over.set()
        with suppress(OSError):
            sock.shutdown(socket.SHUT_RD)  # This wakes the thread that reads.


def _set_reset_on_close(sock: socket.socket, *, enabled: bool) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", enabled, 0))
