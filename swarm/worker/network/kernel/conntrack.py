"""Delete entries from the kernel's connection tracking (conntrack) table.

An entry pins a connection to one task. Once it is deleted, the next packet is load-balanced again.
One task can create 100,000 entries. pyroute2 would need minutes for them, so this module reads the
messages itself. Source: linux/netfilter/nfnetlink_conntrack.h.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Callable, Collection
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
_ORIGINAL, _REPLY, _STATUS, _FILTER, _STATUS_MASK = 1, 2, 3, 25, 26
_ADDRESSES, _TRANSPORT = 1, 2
_SOURCE, _DESTINATION = 1, 2
_PROTOCOL, _DESTINATION_PORT = 1, 3
_ORIGINAL_FLAGS, _BY_PROTOCOL = 1, 1 << 3
_SEEN_REPLY = 1 << 1

_UDP = bytes([socket.IPPROTO_UDP])
_ONLY_UDP = pack_attribute(
    _ORIGINAL | NESTED, pack_attribute(_TRANSPORT | NESTED, pack_attribute(_PROTOCOL, _UDP))
) + pack_attribute(
    _FILTER | NESTED, pack_attribute(_ORIGINAL_FLAGS, struct.pack("=I", _BY_PROTOCOL))
)
_ONLY_UNANSWERED = pack_attribute(_STATUS, bytes(4)) + pack_attribute(
    _STATUS_MASK, _SEEN_REPLY.to_bytes(4)
)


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


def forget_unanswered(namespace: Namespace, addresses: Collection[str]) -> None:
    """Delete the conntrack entries of connections to `addresses` that never received a reply."""
    _delete_entries(
        namespace,
        lambda entry: (
            entry.task_address in addresses
            and not int.from_bytes(entry.find(_STATUS)) & _SEEN_REPLY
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
    with namespace.entered():
        netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
    with netlink:
        messages = dump_messages(netlink, _GET, _IPV4 + kernel_filter)
        entries = (_Entry(message[len(_IPV4) :]) for message in messages)
        # Delete by the reply tuple, which is always in the default conntrack zone.
        for key in [entry.find(_REPLY) for entry in entries if matches(entry)]:
            code = send_request(netlink, _DELETE, _IPV4 + pack_attribute(_REPLY | NESTED, key))
            if code not in (0, errno.ENOENT):
                raise OSError(code, f"conntrack del: {os.strerror(code)}")
