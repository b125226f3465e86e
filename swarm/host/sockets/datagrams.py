"""A UDP proxy that keeps one flow per client.

A flow ends when it is idle for too long or its backend refuses a datagram. If a backend is
replaced, its clients move with their next datagram. Replies are sent from the address that the
client used, because the client would drop them otherwise.
"""

from __future__ import annotations

import asyncio
import errno
import socket
import struct
from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from swarm.host.sockets.listener import choose_family

# An idle UDP flow is closed after this long, like Linux's nf_conntrack_udp_timeout_stream.
IDLE_S = 120.0
# The maximum number of UDP flows per port. At the limit, the least recently used flow is closed.
FLOWS_MAX = 4096
_BYTES_MAX = 65_535
_PER_TURN = 64
_IP_PKTINFO = 8  # Python's socket module lacks this constant
_V4_INFO = struct.Struct("=i4s4s")
_V6_INFO = struct.Struct("=16si")
_DETAILS_BYTES = socket.CMSG_SPACE(_V4_INFO.size) + socket.CMSG_SPACE(_V6_INFO.size)
_V6_MULTICAST_PREFIX = b"\xff"


class Target(Hashable, Protocol):
    @property
    def host(self) -> str: ...

    @property
    def port(self) -> int: ...


def bind_datagrams(host: str, port: int, *, dual_stack: bool = True) -> socket.socket:
    """Return a bound, non-blocking UDP socket. Raise OSError if the port is in use.

    With `dual_stack`, a wildcard address means all IPv4 and IPv6 addresses.
    """
    family, host = choose_family(host, dual_stack=dual_stack)
    sock = socket.socket(family, socket.SOCK_DGRAM)
    try:
        sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.setblocking(False)
        sock.bind((host, port))
    except BaseException:
        sock.close()
        raise
    return sock


class _FlowKey(NamedTuple):
    client: Any
    own_address: bytes
    # This is set once the client has moved to another backend. The flow then carries only replies.
    retired: socket.socket | None = None


@dataclass(slots=True)
class _Flow:
    sock: socket.socket
    target: Target
    spoken_at: float


class DatagramRelay:
    """Forwards datagrams between the clients of a UDP socket and their backends.

    `sock` comes from `bind_datagrams`. `pick` chooses the backend for a new client, or returns None
    to drop the datagram. `failed` is called when a backend refuses a datagram. `create_socket`
    returns a non-blocking socket that can reach a backend. A client keeps its backend until
    `is_replaced` returns True for it.
    """

    def __init__(
        self,
        sock: socket.socket,
        pick: Callable[[float], Target | None],
        failed: Callable[[Any, float], None],
        create_socket: Callable[[Any], socket.socket],
        is_replaced: Callable[[Any], bool] = lambda _: False,
    ) -> None:
        self._sock = sock
        self._pick = pick
        self._failed = failed
        self._create_socket = create_socket
        self._is_replaced = is_replaced
        self._loop = asyncio.get_running_loop()
        # The most recently used flow comes last.
        self._flows: OrderedDict[_FlowKey, _Flow] = OrderedDict()
        self._takes_clients = True
        self._loop.add_reader(sock, self._on_readable)
        self._sweep = self._loop.call_later(IDLE_S / 4, self._expire_flows)

    def stop_accepting(self) -> None:
        """Ignore new clients, but keep serving existing flows."""
        self._takes_clients = False

    def close(self) -> None:
        self._sweep.cancel()
        self._loop.remove_reader(self._sock)
        self._sock.close()
        self.close_flows()

    def close_flows(self) -> None:
        """Close all UDP flows. Each client is assigned a backend again when it next sends data."""
        for key in list(self._flows):
            self._close_flow(key)

    def _on_readable(self) -> None:
        for _ in range(_PER_TURN):
            try:
                data, details, _, client = self._sock.recvmsg(_BYTES_MAX, _DETAILS_BYTES)
            except OSError:  # no datagram is waiting, or a client has gone away
                return
            self._forward_datagram(data, _FlowKey(client, _own_address(details)))

    def _forward_datagram(self, data: bytes, key: _FlowKey) -> None:
        now = self._loop.time()
        for _ in range(2):  # retry once, because only a failed send reveals a dead backend
            flow = self._flows.get(key)
            if flow is not None and self._is_replaced(flow.target):
                self._retire_flow(key)
                flow = None
            flow = flow or self._open_flow(key, now)
            if flow is None:
                return
            try:
                flow.sock.send(data)
            except BlockingIOError:
                return  # the send buffer is full, so drop the datagram
            except OSError as error:
                if error.errno != errno.EMSGSIZE:
                    self._on_refused(key, flow)
                continue
            flow.spoken_at = now
            self._flows.move_to_end(key)
            return

    def _retire_flow(self, key: _FlowKey) -> None:
        """Send nothing more through a flow, but keep forwarding its backend's late replies."""
        flow = self._flows.pop(key)
        key = key._replace(retired=flow.sock)
        self._flows[key] = flow
        self._loop.add_reader(flow.sock, self._forward_replies, key, flow)

    def _open_flow(self, key: _FlowKey, now: float) -> _Flow | None:
        target = self._pick(now) if self._takes_clients else None
        if target is None:
            return None
        try:
            sock = self._create_socket(target)
        except OSError:
            return None  # no file descriptor is left
        try:
            sock.connect((target.host, target.port))
        except OSError:
            sock.close()
            self._failed(target, now)
            return None
        if len(self._flows) >= FLOWS_MAX:
            self._close_flow(next(iter(self._flows)))
        flow = self._flows[key] = _Flow(sock, target, now)
        self._loop.add_reader(sock, self._forward_replies, key, flow)
        return flow

    def _forward_replies(self, key: _FlowKey, flow: _Flow) -> None:
        for _ in range(_PER_TURN):
            try:
                data = flow.sock.recv(_BYTES_MAX)
            except BlockingIOError:
                return
            except OSError as error:
                # EMSGSIZE only means that the path MTU has shrunk. The kernel fragments later
                # datagrams.
                if error.errno != errno.EMSGSIZE:
                    self._on_refused(key, flow)
                return
            flow.spoken_at = self._loop.time()
            self._flows.move_to_end(key)
            try:
                self._sock.sendmsg([data], _source_info(key.own_address), 0, key.client)
            except OSError:
                return  # the client is gone, or the send buffer is full

    def _on_refused(self, key: _FlowKey, flow: _Flow) -> None:
        self._close_flow(key)
        self._failed(flow.target, self._loop.time())

    def _close_flow(self, key: _FlowKey) -> None:
        flow = self._flows.pop(key)
        self._loop.remove_reader(flow.sock)
        flow.sock.close()

    def _expire_flows(self) -> None:
        until = self._loop.time() - IDLE_S
        while self._flows and next(iter(self._flows.values())).spoken_at <= until:
            self._close_flow(next(iter(self._flows)))
        self._sweep = self._loop.call_later(IDLE_S / 4, self._expire_flows)


def _own_address(details: list[tuple[int, int, bytes]]) -> bytes:
    """Return the address from which to answer a datagram, or b"" to let the kernel choose."""
    info_by_level = {level: data for level, _, data in details}
    # An IPv4 datagram has both kinds of information. Only this one is usable after a broadcast.
    if info := info_by_level.get(socket.IPPROTO_IP):
        return bytes(_V4_INFO.unpack(info)[1])
    info = info_by_level.get(socket.IPPROTO_IPV6)
    if not info or info.startswith(_V6_MULTICAST_PREFIX):
        return b""
    return bytes(_V6_INFO.unpack(info)[0])


def _source_info(own: bytes) -> list[tuple[int, int, bytes]]:
    if len(own) == 4:
        return [(socket.IPPROTO_IP, _IP_PKTINFO, _V4_INFO.pack(0, own, bytes(4)))]
    if own:
        return [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, _V6_INFO.pack(own, 0))]
    return []
