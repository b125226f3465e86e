"""Detect where a task listens, and whether it is still processing requests from its clients.

Packet counters miss slow requests, which cause no traffic while they are processed. Instead, a TCP
connection counts as busy if the client was the last to send data.
Source: sock_diag(7), and `struct tcp_info` in linux/tcp.h.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from swarm.worker.network.kernel.messages import dump_messages, split_attributes
from swarm.worker.network.kernel.namespace import Namespace

_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_INET_DIAG_INFO = 2
_ESTABLISHED, _CLOSE_WAIT, _LISTEN = 1, 8, 10

_REQUEST = struct.Struct("=BBBxI48x")  # The layout of the kernel's `struct inet_diag_req_v2`.
# Unpacks a socket's family, local port, local address and send queue size.
_SOCKET = struct.Struct("=B3x2s2x16s36xI8x")
_TCP_INFO = struct.Struct("=44xI4xII68xQ")  # Unpacks idle times and bytes received from `tcp_info`.

# When we can't tell whether a client is waiting for a response, treat the connection as busy for
# this long.
_BENEFIT_OF_DOUBT_MS = 5000
# The proxy reuses a connection for up to a second (swarm/gateways/certificates/backends.py).
_REUSE_MS = 1300
# A task can open millions of sockets. If it has more than these, it counts as busy.
SOCKETS_MAX = 50_000
_LISTENERS_MAX = 100  # These are only named in an error.


class _Socket(NamedTuple):
    family: int
    local_port: bytes
    local_address: bytes
    undelivered_bytes: int
    ms_since_sent: int
    ms_since_received: int
    ms_since_acknowledged: int
    received_bytes: int

    @property
    def endpoint(self) -> tuple[str, int]:
        packed = self.local_address[:4] if self.family == socket.AF_INET else self.local_address
        return socket.inet_ntop(self.family, packed), int.from_bytes(self.local_port)

    @property
    def owes_answer(self) -> bool:
        if self.undelivered_bytes or self.ms_since_received < self.ms_since_sent:
            return True
        if not self.received_bytes:
            # The client has connected, and its first request may be on the way.
            return self.ms_since_received < _BENEFIT_OF_DOUBT_MS
        # The last send and receive can fall in the same kernel clock tick. In that case, a later
        # ACK from the client shows that the task has already responded.
        is_unclear = self.ms_since_sent == self.ms_since_received == self.ms_since_acknowledged
        return is_unclear and self.ms_since_sent < _BENEFIT_OF_DOUBT_MS

    def may_be_reused(self, domain_ports: Collection[int]) -> bool:
        return self.ms_since_sent < _REUSE_MS and int.from_bytes(self.local_port) in domain_ports


def has_open_requests(pid: int, domain_ports: Collection[int] = ()) -> bool:
    """Return True if a TCP server in the process's network namespace has a request in progress.

    On `domain_ports`, a connection that was just used counts too.
    """
    try:
        with closing(Namespace(Path(f"/proc/{pid}/ns/net"))) as namespace, namespace.entered():
            server_ports = {each.local_port for each in islice(_list_sockets(_LISTEN), SOCKETS_MAX)}
            return bool(server_ports) and any(
                count > SOCKETS_MAX
                or (each.local_port in server_ports and each.owes_answer)
                or each.may_be_reused(domain_ports)
                for count, each in enumerate(_list_sockets(_ESTABLISHED, _CLOSE_WAIT), 1)
            )
    except OSError:
        return False  # The process has ended.


def list_listeners(pid: int) -> list[tuple[str, int]]:
    """Return the address and the port of the TCP servers in the process's network namespace."""
    try:
        with closing(Namespace(Path(f"/proc/{pid}/ns/net"))) as namespace, namespace.entered():
            return [each.endpoint for each in islice(_list_sockets(_LISTEN), _LISTENERS_MAX)]
    except OSError:
        return []  # The process has ended.


def _list_sockets(*states: int) -> Iterator[_Socket]:
    """Yield the TCP sockets that are in these states, or none if the kernel can't list them."""
    wanted = sum(1 << state for state in states)
    for family in (socket.AF_INET, socket.AF_INET6):
        request = _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << (_INET_DIAG_INFO - 1), wanted)
        with (
            suppress(OSError),
            socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as netlink,
        ):
            for message in dump_messages(netlink, _SOCK_DIAG_BY_FAMILY, request):
                attributes = dict(split_attributes(message[_SOCKET.size :]))
                if info := attributes.get(_INET_DIAG_INFO):
                    yield _Socket(*_SOCKET.unpack_from(message), *_TCP_INFO.unpack_from(info))
