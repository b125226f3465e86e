"""The commands that an agent sends to its proxy process, and their encoding on a unix socket."""

from __future__ import annotations

import pickle
import socket
import struct
from dataclasses import dataclass
from typing import NamedTuple

from swarm.worker.core.effects import ClosePorts, TaskPort
from swarm.worker.core.network.reservations import Published
from swarm.worker.core.network.routes import RouteChanges
from swarm.worker.network.ingress import Paths

_LENGTH = struct.Struct("!I")


@dataclass(frozen=True, slots=True)
class SetRoutes:
    """Update the proxy's routing table, and how it reaches tasks."""

    paths: Paths
    changes: RouteChanges


@dataclass(frozen=True, slots=True)
class ServePort:
    """Serve a published port on the socket that is sent with this command."""

    published: Published


@dataclass(frozen=True, slots=True)
class ReleasePort:
    """Close the socket of a port that is no longer published."""

    published: Published


@dataclass(frozen=True, slots=True)
class ServeTask:
    """Forward traffic from the socket passed with this command to a local task."""

    task_id: str
    port: TaskPort


@dataclass(frozen=True, slots=True)
class Flush:
    """A no-op command whose reply confirms that the proxy has received all earlier commands."""


Command = SetRoutes | ServePort | ReleasePort | ServeTask | ClosePorts | Flush


class Message(NamedTuple):
    """A command for the proxy. If `ticket` is nonzero, the proxy prints it when done."""

    command: Command
    sock: socket.socket | None = None
    ticket: int = 0


def send_message(channel: socket.socket, message: Message) -> None:
    """Write a message to a blocking socket. Raise OSError if the receiver has exited."""
    payload = pickle.dumps((message.command, message.ticket))
    descriptors = [message.sock.fileno()] if message.sock else []
    socket.send_fds(channel, [_LENGTH.pack(len(payload))], descriptors)
    channel.sendall(payload)


def receive_message(channel: socket.socket) -> Message | None:
    """Read a message from a blocking socket. Return None if the sender has closed its end.

    Raise OSError if this process has no free file descriptor for the message's socket.
    """
    header, descriptors, flags, _ = socket.recv_fds(channel, _LENGTH.size, 1)
    if not header:
        return None
    if flags & socket.MSG_CTRUNC:
        raise OSError("the proxy has too many open files to receive a socket")
    (length,) = _LENGTH.unpack(header)
    payload = bytearray()
    while len(payload) < length:
        if not (more := channel.recv(length - len(payload))):
            return None
        payload += more
    command, ticket = pickle.loads(payload)  # noqa: S301 - only the agent has the other end
    sock = socket.socket(fileno=descriptors[0]) if descriptors else None
    if sock is not None:
        sock.setblocking(False)
    return Message(command, sock, ticket)
