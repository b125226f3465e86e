"""Connect a machine to a test network through a link that delays packets and counts round trips."""

from __future__ import annotations

import fcntl
import os
import select
import struct
import time
from collections import deque
from collections.abc import Generator
from contextlib import contextmanager
from threading import Event, Thread

from tests.support.networks.lab import Node

# These constants are from linux/if_tun.h.
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x400454CA, 0x1, 0x1000
_ADDRESS = "10.77.0.100"
_TCP, _SYN = 6, 0x02
_IDLE_POLL_S = 0.1


class DistantLink:
    """Relays packets between two TUN devices.

    Round trips are counted as with Lamport's clocks. Each packet continues the longest chain of
    packets that has reached its sender, so calls that run at the same time count once.
    """

    def __init__(self, laptop: int, gateway: int) -> None:
        self.round_trip_s = 0.0
        self._laptop = laptop
        self._other_by_device = {laptop: gateway, gateway: laptop}
        self._chain_by_device = {laptop: 0, gateway: 0}

    @property
    def round_trips(self) -> int:
        """The number of round trips so far, one after another."""
        return self._chain_by_device[self._laptop] // 2

    def relay(self, stop: Event) -> None:
        # Each entry has the time of arrival, the receiver, the length of its chain and the packet.
        travelling = deque[tuple[float, int, int, bytes]]()
        while not stop.is_set():
            wait_s = travelling[0][0] - time.monotonic() if travelling else _IDLE_POLL_S
            for device in select.select([*self._other_by_device], [], [], max(wait_s, 0))[0]:
                packet, arrival = os.read(device, 1 << 16), time.monotonic() + self.round_trip_s / 2
                chain = self._chain_by_device[device] + 1 if _has_news(packet) else 0
                travelling.append((arrival, self._other_by_device[device], chain, packet))
            while travelling and travelling[0][0] <= time.monotonic():
                _, device, chain, packet = travelling.popleft()
                self._chain_by_device[device] = max(self._chain_by_device[device], chain)
                os.write(device, packet)


@contextmanager
def connect_distantly(laptop: Node, gateway: Node) -> Generator[DistantLink]:
    """Replace the laptop's network with a link to the gateway's. It has no delay yet."""
    devices = _create_device(laptop), _create_device(gateway)
    laptop.run(f"ip link delete eth0 && ip address add {_ADDRESS}/24 dev far && ip link set far up")
    gateway.run(f"ip link set far up && ip route add {_ADDRESS} dev far")
    gateway.run(
        "sysctl net.ipv4.ip_forward=1 net.ipv4.conf.eth0.proxy_arp=1 "
        "net.ipv4.neigh.eth0.proxy_delay=0"
    )
    link, stop = DistantLink(*devices), Event()
    thread = Thread(target=link.relay, args=(stop,))
    thread.start()
    try:
        yield link
    finally:
        stop.set()
        thread.join()
        for device in devices:
            os.close(device)


def _create_device(node: Node) -> int:
    with node.entered():
        device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH", b"far", _IFF_TUN | _IFF_NO_PI))
    return device


def _has_news(packet: bytes) -> bool:
    """Return True for a TCP segment that opens a connection or carries data."""
    if packet[0] >> 4 != 4 or packet[9] != _TCP:
        return False
    segment = packet[4 * (packet[0] & 0xF) :]
    return bool(segment[13] & _SYN) or len(segment) > 4 * (segment[12] >> 4)
