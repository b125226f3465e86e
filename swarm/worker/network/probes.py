"""Test packets from this node's router to other routers, whose kernels answer them."""

from __future__ import annotations

import asyncio
import secrets
import socket
import struct
from collections.abc import Callable
from contextlib import suppress

ANSWER_TIMEOUT_S = 0.3
ATTEMPTS = 3  # Single packets get lost on healthy networks too.
SMALL_PACKET_BYTES = 64
# Several packet sizes are tried together, because each round with a lost packet takes a second.
_SIZES_PER_ROUND = 12

_IP_HEADER_BYTES = 20
# An ICMP echo has a type, a code, a checksum, and four bytes that the answer repeats (RFC 792).
_ECHO = struct.Struct("!BBH4s")
_ECHO_REQUEST, _ECHO_REPLY = 8, 0
_DISCARD_PORT = 9  # No router listens on this TCP port.
# Python's socket module lacks these constants.
_IP_MTU_DISCOVER, _IP_PMTUDISC_PROBE = 10, 3
_TCP_FASTOPEN_NO_COOKIE = 34


class Prober:
    """Sends test packets. `create_socket` takes a type and a protocol, as the router's does."""

    def __init__(self, create_socket: Callable[[int, int], socket.socket]) -> None:
        self._create_socket = create_socket
        self._answered_by_token: dict[bytes, asyncio.Event] = {}
        self._icmp = create_socket(socket.SOCK_RAW, socket.IPPROTO_ICMP)
        # Fragments of a large ping would pass a link that drops large packets.
        self._icmp.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _IP_PMTUDISC_PROBE)
        asyncio.get_running_loop().add_reader(self._icmp, self._read_answers)

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._icmp)
        self._icmp.close()

    async def ping_address(self, address: str, packet_bytes: int = SMALL_PACKET_BYTES) -> bool:
        """Return True if an IP packet of this size gets to the address and back."""
        token = secrets.token_bytes(4)
        answered = self._answered_by_token[token] = asyncio.Event()
        for _ in range(ATTEMPTS):
            with suppress(OSError):  # Either sending failed, or the time is up.
                self._icmp.sendto(_build_ping(token, packet_bytes), (address, 0))
                self._read_answers()
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    return await answered.wait()
        return answered.is_set()

    async def measure_mtu(self, address: str, expected: int) -> int:
        """Return the size of the largest ping that is answered, up to `expected` bytes."""
        if await self.ping_address(address, expected):
            return expected
        passing, failing = SMALL_PACKET_BYTES, expected
        while sizes := range(passing, failing, (failing - passing - 1) // _SIZES_PER_ROUND + 1)[1:]:
            results = await asyncio.gather(*(self.ping_address(address, size) for size in sizes))
            passing = max([passing, *(size for size, ok in zip(sizes, results, strict=True) if ok)])
            failing = min(failing, passing + sizes.step)
        return passing

    async def send_segment(self, address: str) -> bool:
        """Return True if a TCP segment with data arrives intact.

        Network cards compute the checksums of TCP but not of pings, and some get them wrong inside
        VXLAN. The segment goes to a closed port, which refuses it only if its checksum is right.
        """
        for _ in range(ATTEMPTS):
            with self._create_socket(socket.SOCK_STREAM, 0) as sock:
                # TCP Fast Open puts data into a connection's first segment (RFC 7413).
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_FASTOPEN_NO_COOKIE, 1)
                try:
                    with suppress(BlockingIOError):
                        sock.sendto(b"swarm" * 80, socket.MSG_FASTOPEN, (address, _DISCARD_PORT))
                    async with asyncio.timeout(ANSWER_TIMEOUT_S):
                        await asyncio.get_running_loop().sock_recv(sock, 1)
                except ConnectionRefusedError:
                    return True
                except TimeoutError:
                    continue
        return False

    def _read_answers(self) -> None:
        with suppress(OSError, struct.error):  # The socket is empty, or a packet is too short.
            for _ in range(len(self._answered_by_token) + 1):
                packet = self._icmp.recv(SMALL_PACKET_BYTES)
                kind, _, _, token = _ECHO.unpack_from(packet, _IP_HEADER_BYTES)
                if kind == _ECHO_REPLY and token in self._answered_by_token:
                    self._answered_by_token[token].set()


def _build_ping(token: bytes, packet_bytes: int) -> bytes:
    # The padding consists of zeros, so only the header counts for the checksum (RFC 1071).
    checksum = -int.from_bytes(_ECHO.pack(_ECHO_REQUEST, 0, 0, token)) % 0xFFFF
    header = _ECHO.pack(_ECHO_REQUEST, 0, checksum, token)
    return header.ljust(packet_bytes - _IP_HEADER_BYTES, b"\0")
