"""End the TCP connections whose other end is gone, even if nobody sends anything.

The router answers a packet for a task without a route with a reset. But a client that waits for an
answer sends no packet, and only the two ends know the sequence number that a reset needs. So we
send a SYN-ACK in the other end's name, which TCP answers with an ACK (RFC 5961, section 4.2). As
with a keepalive, a living peer ignores that ACK. Unlike a forged keepalive, a SYN-ACK passes a
visitor's stateful firewall.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import struct
from collections.abc import Iterable, Set
from contextlib import closing, suppress
from pathlib import Path

from swarm.host.background import Background
from swarm.worker.network.kernel import conntrack
from swarm.worker.network.kernel.conntrack import Connection, Endpoint
from swarm.worker.network.kernel.namespace import Namespace
from swarm.worker.network.probes import compute_checksum

log = logging.getLogger(__name__)

# A packet can be lost, and kernels before 6.0 answer only 1,000 of ours in a second.
ROUNDS = 3
PERIOD_S = 1.0

# The kernel fills in the length, the id and the checksum of this IPv4 header.
_IP_HEADER = struct.Struct("!B7xBB2x4s4s")
_VERSION_AND_LENGTH, _TTL = 0x45, 64
# The ports, flags and checksum of a TCP header. The sequence numbers and the window are 0.
_TCP_HEADER = struct.Struct("!HH8xH2xH2x")
_SYN_ACK = 0x5012


class Keepalives:
    """Sends keepalives from a router's namespace.

    The kernel's table can have 260,000 entries, and reading them takes seconds. So a thread reads
    it once for all requests that have arrived meanwhile, and no other work of the router waits.
    """

    def __init__(self, namespace_path: str) -> None:
        self._path = Path(namespace_path)
        self._ended: set[str] = set()
        self._local: set[str] = set()
        self._reading = asyncio.Lock()
        self._background = Background()

    def reset_peers(self, ended_addresses: Iterable[str]) -> None:
        """Reset the clients and the servers of tasks that have no route any more."""
        self._ended.update(ended_addresses)
        self._background.spawn(self._serve_requests())

    def probe_peers(self, local_addresses: Iterable[str]) -> None:
        """Make these local tasks notice the connections that their peers have forgotten."""
        self._local.update(local_addresses)
        self._background.spawn(self._serve_requests())

    async def close(self) -> None:
        await self._background.cancel()

    async def _serve_requests(self) -> None:
        try:
            async with self._reading:
                ended, local, self._ended, self._local = self._ended, self._local, set(), set()
                if not (ended or local):
                    return
                packets = await asyncio.to_thread(self._build_packets, ended, local)
            for _ in range(ROUNDS if packets else 0):
                await asyncio.to_thread(self._send_packets, packets)
                await asyncio.sleep(PERIOD_S)
        except OSError as error:
            log.warning("Some clients may keep waiting for tasks that are gone: %s", error)

    def _build_packets(self, ended: Set[str], local: Set[str]) -> list[bytes]:
        def is_probed(own: Endpoint, peer: Endpoint) -> bool:
            if own.address in ended or peer.address in local:
                return False
            return own.address in local or peer.address in ended

        packets: list[bytes] = []
        from_ended: list[Connection] = []
        with closing(Namespace(self._path)) as namespace:
            for each in conntrack.list_connections(namespace, ended | local):
                if is_probed(each.client, each.server) and not each.has_server_closed:
                    packets.append(_build_syn_ack(each.server, each.client))
                elif is_probed(each.server, each.client) and not each.has_client_closed:
                    packets.append(_build_syn_ack(each.client, each.server))
                    if each.client.address in ended:
                        from_ended.append(each)
            # These entries would send the server's ACK to the client's node, even without a route.
            conntrack.forget_connections(namespace, from_ended)
        return packets

    def _send_packets(self, packets: Iterable[bytes]) -> None:
        with closing(Namespace(self._path)) as namespace, namespace.entered():
            raw = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
        with raw:
            for packet in packets:
                *_, destination = _IP_HEADER.unpack_from(packet)
                # One unreachable address must not keep the others waiting.
                with suppress(OSError):
                    raw.sendto(packet, socket.MSG_DONTWAIT, (socket.inet_ntoa(destination), 0))


def _build_syn_ack(sender: Endpoint, receiver: Endpoint) -> bytes:
    addresses = socket.inet_aton(sender.address), socket.inet_aton(receiver.address)
    fields = sender.port, receiver.port, _SYN_ACK
    pseudo_header = struct.pack("!4s4sHH", *addresses, socket.IPPROTO_TCP, _TCP_HEADER.size)
    checksum = compute_checksum(pseudo_header + _TCP_HEADER.pack(*fields, 0))
    ip_header = _IP_HEADER.pack(_VERSION_AND_LENGTH, _TTL, socket.IPPROTO_TCP, *addresses)
    return ip_header + _TCP_HEADER.pack(*fields, checksum)
