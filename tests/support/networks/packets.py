"""Forge packets, and check which of them arrive."""

import socket
import struct
from collections.abc import Generator
from contextlib import contextmanager

import pytest

from swarm.worker.core.network.facts import node_mac
from tests.support.networks.callers import TIMEOUT_S, Caller
from tests.support.networks.lab import Task
from tests.support.waiting import WAIT_S

INBOX_PORT = 9000


def assert_refused(caller: Caller, address: str, port: int = 80) -> None:
    # If a task of the previous test had this address, its node drops connections for 10 seconds.
    with pytest.raises(ConnectionRefusedError), caller.connect(address, port, timeout_s=WAIT_S):
        pass


@contextmanager
def open_inbox(task: Task) -> Generator[socket.socket]:
    """Yield a socket inside the task that receives the packets of `build_datagram`."""
    with task.entered():
        inbox = socket.socket(type=socket.SOCK_DGRAM)
    with inbox:
        inbox.settimeout(TIMEOUT_S)
        inbox.bind(("", INBOX_PORT))
        yield inbox


def build_datagram(source: str, destination: str, text: bytes) -> bytes:
    """Return an IPv4 packet (RFC 791) that holds a UDP datagram (RFC 768)."""
    udp = struct.pack("!4H", INBOX_PORT, INBOX_PORT, 8 + len(text), 0) + text
    start = struct.pack("!BxH4xBB", 0x45, 20 + len(udp), 64, socket.IPPROTO_UDP)
    addresses = socket.inet_aton(source) + socket.inet_aton(destination)
    checksum = -int.from_bytes(start + addresses) % 0xFFFF
    return start + checksum.to_bytes(2) + addresses + udp


def send_raw(caller: Caller, address: str, packet: bytes) -> None:
    with caller.entered(), socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_RAW) as raw:
        raw.sendto(packet, (address, 0))


def send_vxlan(caller: Caller, address: str, port: int, node_number: int, packet: bytes) -> None:
    """Send an IPv4 packet to a node's router, wrapped in VXLAN (RFC 7348)."""
    macs = (node_mac(node_number) + "02:00:00:00:00:01").replace(":", "")
    header = struct.pack("!B3xI12sH", 0x08, node_number << 8, bytes.fromhex(macs), 0x0800)
    with caller.connect(address, port, udp=True) as sender:
        sender.send(header + packet)
