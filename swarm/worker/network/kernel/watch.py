"""Notice when another program changes a router, for example by reloading the firewall.

The kernel also reports each of our own changes. Only the headers of its messages are decoded,
because pyroute2 would need as much time for a report as for the change itself.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from swarm.worker.network.kernel.namespace import Namespace

# nftables reports the name of the thread that made a transaction.
_THREAD_NAME = b"swarm-router"

_HEADER = struct.Struct("=IH6xI")  # struct nlmsghdr: length, type and the sender's port
_LINK = struct.Struct("=4xiII")  # struct ifinfomsg: index, flags and changed flags
_DEVICE_INDEX = struct.Struct("=4xi")  # Messages about links, addresses and neighbours start so.
_DATAGRAM_BYTES_MAX = 65_536
_BUFFER_BYTES = 4 << 20  # The reports about some thousand changes fit into this.
_SO_RCVBUFFORCE = 33

_NETLINK_NETFILTER = 12
_NFTABLES_GROUP = 1 << 6
_NFT_MSG_NEWGEN = 0x0A0F
_ROUTING_GROUPS = 0x01 | 0x04 | 0x10 | 0x40 | 0x80  # links, neighbours, addresses, routes, rules
_RTM_NEWLINK, _RTM_DELLINK, _RTM_DELADDR, _RTM_DELNEIGH = 16, 17, 21, 29
_ROUTE_AND_RULE_TYPES = (24, 25, 32, 33)
_IFF_UP = 0x1
_ALL_FLAGS = 0xFFFFFFFF


class Report(NamedTuple):
    type: int
    sender: int
    body: bytes


def mark_thread_as_ours() -> None:
    """Name the calling thread, so that watches ignore its nftables transactions."""
    Path("/proc/thread-self/comm").write_bytes(_THREAD_NAME)


class Watch:
    """A non-blocking socket on which the kernel reports changes."""

    def __init__(
        self, namespace: Namespace, protocol: int, groups: int, is_foreign: Callable[[Report], bool]
    ) -> None:
        self._is_foreign = is_foreign
        with namespace.entered():
            kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
            self.socket = socket.socket(socket.AF_NETLINK, kind, protocol)
        try:
            self.socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        except PermissionError:  # Root in a user namespace can't exceed the machine's limit.
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
        self.socket.bind((0, groups))

    def close(self) -> None:
        self.socket.close()

    def read_reports(self) -> bool:
        """Read the waiting reports. Return True if another program may have changed the router."""
        disturbed = False
        while True:
            try:
                datagram = self.socket.recv(_DATAGRAM_BYTES_MAX)
            except BlockingIOError:
                return disturbed
            except OSError:
                return True  # The buffer was full, so the kernel has dropped reports.
            for report in _split_reports(datagram):
                disturbed |= self._is_foreign(report)


def watch_nftables(namespace: Namespace, *names: str) -> Watch:
    """Watch for other programs' transactions that touch tables or chains with these names."""
    patterns = [name.encode() + b"\0" for name in names]
    touched = False

    def is_foreign(report: Report) -> bool:
        nonlocal touched
        if report.type != _NFT_MSG_NEWGEN:  # This type ends a transaction and names its author.
            touched = touched or any(pattern in report.body for pattern in patterns)
            return False
        was_touched, touched = touched, False
        return was_touched and _THREAD_NAME not in report.body

    return Watch(namespace, _NETLINK_NETFILTER, _NFTABLES_GROUP, is_foreign)


def watch_routing(namespace: Namespace, own_port: int, is_fixed: Callable[[int], bool]) -> Watch:
    """Watch for changes of routes and rules that don't come from the netlink socket `own_port`.

    Also watch for damage to the devices whose index `is_fixed`. Tasks' links come and go.
    """

    def is_foreign(report: Report) -> bool:
        if report.sender == own_port:
            return False
        if report.type in _ROUTE_AND_RULE_TYPES:
            return report.sender != 0  # The kernel itself keeps the routes to local addresses.
        if report.type == _RTM_NEWLINK:
            index, flags, changed = _LINK.unpack_from(report.body)
            # A device that has just been created is down too, but all its flags count as changed.
            return is_fixed(index) and changed != _ALL_FLAGS and bool(changed & ~flags & _IFF_UP)
        if report.type in (_RTM_DELLINK, _RTM_DELADDR, _RTM_DELNEIGH):
            return is_fixed(*_DEVICE_INDEX.unpack_from(report.body))
        return False

    return Watch(namespace, socket.NETLINK_ROUTE, _ROUTING_GROUPS, is_foreign)


def _split_reports(datagram: bytes) -> Iterator[Report]:
    offset = 0
    while offset + _HEADER.size <= len(datagram):
        length, kind, sender = _HEADER.unpack_from(datagram, offset)
        yield Report(kind, sender, datagram[offset + _HEADER.size : offset + length])
        offset += max(length + -length % 4, _HEADER.size)
