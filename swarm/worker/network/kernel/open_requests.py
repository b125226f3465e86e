"""Detect whether a task is still processing requests from its clients.

Packet counters miss slow requests, which cause no traffic while they are processed. Instead, a TCP
connection counts as busy if the client was the last to send data.
Source: sock_diag(7), and `struct tcp_info` in linux/tcp.h.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from swarm.worker.network.kernel.namespace import Namespace

_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_DUMP_REQUEST = 0x301
_INET_DIAG_INFO = 2
_ESTABLISHED, _CLOSE_WAIT, _LISTEN = 1, 8, 10

_HEADER = struct.Struct("=IHH8x")  # The length, type and flags fields of `struct nlmsghdr`.
_REQUEST = struct.Struct("=BBBxI48x")  # The layout of the kernel's `struct inet_diag_req_v2`.
# Unpacks a socket's state, local port and send queue size.
_SOCKET = struct.Struct("=xB2x2s54xI8x")
_ATTRIBUTE = struct.Struct("=HH")  # A netlink attribute starts with its length and type.
_TCP_INFO = struct.Struct("=44xI4xII68xQ")  # Unpacks idle times and bytes received from `tcp_info`.

# When we can't tell whether a client is waiting for a response, treat the connection as busy for
# this long.
_BENEFIT_OF_DOUBT_MS = 5000


class _Socket(NamedTuple):
    state: int
    local_port: bytes
    undelivered_bytes: int
    ms_since_sent: int
    ms_since_received: int
    ms_since_acknowledged: int
    received_bytes: int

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


def has_open_requests(pid: int) -> bool:
    """Return True if a TCP server in the process's network namespace has a request in progress."""
    try:
        with closing(Namespace(Path(f"/proc/{pid}/ns/net"))) as namespace, namespace.entered():
            sockets = [*_list_sockets(socket.AF_INET), *_list_sockets(socket.AF_INET6)]
    except OSError:
        return False  # The process has ended, or the kernel was built without sock_diag.
    server_ports = {each.local_port for each in sockets if each.state == _LISTEN}
    return any(
        each.owes_answer
        for each in sockets
        if each.state != _LISTEN and each.local_port in server_ports
    )


def _list_sockets(family: int) -> Iterator[_Socket]:
    """Yield the listening and connected TCP sockets, or none if the kernel can't list them."""
    states = 1 << _ESTABLISHED | 1 << _CLOSE_WAIT | 1 << _LISTEN
    request = _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << (_INET_DIAG_INFO - 1), states)
    header = _HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _DUMP_REQUEST)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as netlink:
        netlink.send(header + request)
        while True:
            for kind, message in _split_records(netlink.recv(65536), _HEADER):
                if kind != _SOCK_DIAG_BY_FAMILY:
                    return
                attributes = dict(_split_records(message[_SOCKET.size :], _ATTRIBUTE))
                if info := attributes.get(_INET_DIAG_INFO):
                    yield _Socket(*_SOCKET.unpack_from(message), *_TCP_INFO.unpack_from(info))


def _split_records(data: bytes, header: struct.Struct) -> Iterator[tuple[int, bytes]]:
    """Yield the type and payload of each netlink message or attribute in `data`."""
    offset = 0
    while offset < len(data):
        length, kind, *_ = header.unpack_from(data, offset)
        yield kind, data[offset + header.size : offset + length]
        offset += (length + 3) & ~3
