"""List and delete entries of the kernel's connection tracking (conntrack) table.

An entry pins a connection to one task. Once it is deleted, the next packet is load-balanced again.
One task can create 100,000 entries. pyroute2 would need minutes for them, so this module reads the
messages itself. Source: linux/netfilter/nfnetlink_conntrack.h.
"""

from __future__ import annotations

import errno
import os
import re
import socket
import struct
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import NamedTuple

from swarm.worker.network.kernel.messages import (
    NESTED,
    NETLINK_NETFILTER,
    dump_messages,
    pack_attribute,
    send_request,
    split_attributes,
)
from swarm.worker.network.kernel.namespace import Namespace

_GET, _DELETE = 0x101, 0x102
_IPV4 = struct.pack("=B3x", socket.AF_INET)  # Each message starts with a `struct nfgenmsg`.
# These are the types of an entry's attributes, and of the attributes that are nested in them.
_ORIGINAL, _REPLY, _STATUS, _PROTOCOL_INFO, _FILTER, _STATUS_MASK = 1, 2, 3, 4, 25, 26
_ADDRESSES, _TRANSPORT = 1, 2
_SOURCE, _DESTINATION = 1, 2
_PROTOCOL, _SOURCE_PORT, _DESTINATION_PORT = 1, 2, 3
_TCP_INFO, _TCP_STATE, _CLIENT_FLAGS = 1, 1, 4
_ORIGINAL_FLAGS, _BY_PROTOCOL = 1, 1 << 3
_SEEN_REPLY = 1 << 1
# These values are from linux/netfilter/nf_conntrack_tcp.h.
_ESTABLISHED, _HALF_CLOSED, _HAS_CLOSED_FIRST = b"\3", (b"\4", b"\5"), 1 << 2

_UDP = bytes([socket.IPPROTO_UDP])
_ONLY_UDP = pack_attribute(
    _ORIGINAL | NESTED, pack_attribute(_TRANSPORT | NESTED, pack_attribute(_PROTOCOL, _UDP))
) + pack_attribute(
    _FILTER | NESTED, pack_attribute(_ORIGINAL_FLAGS, struct.pack("=I", _BY_PROTOCOL))
)
_OPEN_STATE = re.compile(
    b"|".join(re.escape(pack_attribute(_TCP_STATE, one)) for one in (_ESTABLISHED, *_HALF_CLOSED))
)
_ONLY_UNANSWERED = pack_attribute(_STATUS, bytes(4)) + pack_attribute(
    _STATUS_MASK, _SEEN_REPLY.to_bytes(4)
)


class Endpoint(NamedTuple):
    address: str
    port: int


class Connection(NamedTuple):
    """An open TCP connection as its server sees it, which is after the router's translations."""

    client: Endpoint
    server: Endpoint
    # An end that has received the other's FIN no longer waits for anything.
    has_client_closed: bool
    has_server_closed: bool
    key: bytes


class _Entry(NamedTuple):
    attributes: bytes

    def find(self, *path: int) -> bytes:
        """Return a nested attribute, or b"" if the entry lacks it."""
        value = self.attributes
        for wanted in path:
            value = next((inner for kind, inner in split_attributes(value) if kind == wanted), b"")
        return value

    @property
    def task_address(self) -> str:
        return socket.inet_ntoa(self.find(_REPLY, _ADDRESSES, _SOURCE))

    @property
    def is_udp(self) -> bool:
        return self.find(_ORIGINAL, _TRANSPORT, _PROTOCOL) == _UDP

    @property
    def is_answered(self) -> bool:
        return bool(int.from_bytes(self.find(_STATUS)) & _SEEN_REPLY)


def list_connections(namespace: Namespace, addresses: Iterable[str]) -> Iterator[Connection]:
    """Yield the established and half-closed TCP connections of these addresses, or raise OSError.

    The result can include other addresses' connections.
    """
    # The kernel can filter neither by state nor by several addresses. A search for their bytes
    # skips an entry ten times as fast as reading its attributes.
    wanted = re.compile(b"|".join(re.escape(socket.inet_aton(one)) for one in addresses))
    with _open_netlink(namespace) as netlink:
        messages = dump_messages(netlink, _GET, _IPV4)
        for message in filter(wanted.search, filter(_OPEN_STATE.search, messages)):
            if connection := _read_connection(_Entry(message[len(_IPV4) :])):
                yield connection


def _read_connection(entry: _Entry) -> Connection | None:
    tcp = dict(split_attributes(entry.find(_PROTOCOL_INFO, _TCP_INFO)))
    is_half_closed = tcp.get(_TCP_STATE) in _HALF_CLOSED
    if not (is_half_closed or tcp.get(_TCP_STATE) == _ESTABLISHED):
        return None
    key = entry.find(_REPLY)
    reply = {kind: dict(split_attributes(value)) for kind, value in split_attributes(key)}
    addresses, ports = reply[_ADDRESSES], reply[_TRANSPORT]
    client, server = (
        Endpoint(socket.inet_ntoa(addresses[address]), int.from_bytes(ports[port]))
        for address, port in ((_DESTINATION, _DESTINATION_PORT), (_SOURCE, _SOURCE_PORT))
    )
    has_client_closed = is_half_closed and bool(tcp[_CLIENT_FLAGS][0] & _HAS_CLOSED_FIRST)
    has_server_closed = is_half_closed and not has_client_closed
    return Connection(client, server, has_client_closed, has_server_closed, key)


def forget_connections(namespace: Namespace, connections: Iterable[Connection]) -> None:
    """Delete the conntrack entries of these connections, or raise OSError."""
    with _open_netlink(namespace) as netlink:
        _delete_keys(netlink, (connection.key for connection in connections))


def forget_unanswered(namespace: Namespace, addresses: Collection[str]) -> None:
    """Delete the conntrack entries of connections to `addresses` that never received a reply."""
    _delete_entries(
        namespace,
        lambda entry: entry.task_address in addresses and not entry.is_answered,
        _ONLY_UNANSWERED,
    )


def forget_unanswered_ports(namespace: Namespace, router: str, ports: Collection[int]) -> None:
    """Delete the entries of unanswered TCP connections that a machine has sent to its router."""
    _delete_entries(
        namespace,
        lambda entry: (
            entry.task_address == router
            and not (entry.is_udp or entry.is_answered)
            and int.from_bytes(entry.find(_REPLY, _TRANSPORT, _SOURCE_PORT)) in ports
        ),
        _ONLY_UNANSWERED,
    )


def forget_udp(namespace: Namespace, addresses: Collection[str]) -> None:
    """Delete the conntrack entries of UDP flows to the given task addresses."""
    _delete_entries(
        namespace, lambda entry: entry.task_address in addresses and entry.is_udp, _ONLY_UDP
    )


def forget_udp_senders(namespace: Namespace, addresses: Collection[str]) -> None:
    """Delete the conntrack entries of UDP flows that these tasks have started."""
    _delete_entries(
        namespace,
        lambda entry: (
            socket.inet_ntoa(entry.find(_ORIGINAL, _ADDRESSES, _SOURCE)) in addresses
            and entry.is_udp
        ),
        _ONLY_UDP,
    )


def forget_udp_ports(
    namespace: Namespace, destinations: Collection[str], ports: Collection[int]
) -> None:
    """Delete the conntrack entries of UDP flows with these ports on any of the `destinations`.

    A flow can also start with a late answer from the port. It then pins its client just the same.
    """
    _delete_entries(
        namespace,
        lambda entry: (
            entry.is_udp
            and any(
                int.from_bytes(entry.find(way, _TRANSPORT, _DESTINATION_PORT)) in ports
                and socket.inet_ntoa(entry.find(way, _ADDRESSES, _DESTINATION)) in destinations
                for way in (_ORIGINAL, _REPLY)
            )
        ),
        _ONLY_UDP,
    )


def _delete_entries(
    namespace: Namespace, matches: Callable[[_Entry], bool], kernel_filter: bytes
) -> None:
    """Delete the conntrack entries for which `matches` returns True, or raise OSError.

    `kernel_filter` is only an optimization, because kernels before 5.15 ignore some filters.
    """
    with _open_netlink(namespace) as netlink:
        messages = dump_messages(netlink, _GET, _IPV4 + kernel_filter)
        entries = (_Entry(message[len(_IPV4) :]) for message in messages)
        _delete_keys(netlink, [entry.find(_REPLY) for entry in entries if matches(entry)])


def _delete_keys(netlink: socket.socket, keys: Iterable[bytes]) -> None:
    # An entry's key is its reply tuple, which is always in the default conntrack zone.
    for key in keys:
        code = send_request(netlink, _DELETE, _IPV4 + pack_attribute(_REPLY | NESTED, key))
        if code not in (0, errno.ENOENT):
            raise OSError(code, f"conntrack del: {os.strerror(code)}")


def _open_netlink(namespace: Namespace) -> socket.socket:
    with namespace.entered():
        return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
