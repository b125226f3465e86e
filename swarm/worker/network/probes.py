"""Send pings to test the connectivity between this node and other nodes."""

from __future__ import annotations

import asyncio
import secrets
import socket
import struct
from contextlib import suppress

ANSWER_TIMEOUT_S = 0.3
ATTEMPTS = 3  # Retry probes, because even a healthy network occasionally loses a packet.
SMALL_PACKET_BYTES = 64
# Probe several packet sizes in parallel, because waiting for a lost ping takes about a second.
_SIZES_PER_ROUND = 12

_IP_HEADER_BYTES = 20
# An ICMP echo header has a type, a code, a checksum and four bytes copied into the reply (RFC 792).
_ECHO = struct.Struct("!BBH4s")
_ECHO_REQUEST, _ECHO_REPLY = 8, 0
# Python's socket module lacks these constants.
_IP_MTU_DISCOVER, _IP_PMTUDISC_PROBE = 10, 3


class Prober:
    """Pings other routers. It takes ownership of `icmp`, a non-blocking raw socket."""

    def __init__(self, icmp: socket.socket) -> None:
        self._answered_by_token: dict[bytes, asyncio.Event] = {}
        self._icmp = icmp
        # Disable fragmentation, which would hide MTU problems.
        self._icmp.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _IP_PMTUDISC_PROBE)
        asyncio.get_running_loop().add_reader(self._icmp, self._read_answers)

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._icmp)
        self._icmp.close()

    async def ping_address(self, address: str, packet_bytes: int = SMALL_PACKET_BYTES) -> bool:
        """Return True if the address replies to a ping of `packet_bytes` bytes."""
        token = secrets.token_bytes(4)
        answered = self._answered_by_token[token] = asyncio.Event()
        for _ in range(ATTEMPTS):
            with suppress(OSError):  # Retry if the ping can't be sent or times out.
                self._icmp.sendto(_build_ping(token, packet_bytes), (address, 0))
                self._read_answers()
                async with asyncio.timeout(ANSWER_TIMEOUT_S):
                    return await answered.wait()
        return answered.is_set()

    async def measure_mtu(self, address: str, expected: int) -> int:
        """Measure the path MTU to an address with pings of up to `expected` bytes."""
        if await self.ping_address(address, expected):
            return expected
        passing, failing = SMALL_PACKET_BYTES, expected
        while sizes := range(passing, failing, (failing - passing - 1) // _SIZES_PER_ROUND + 1)[1:]:
            results = await asyncio.gather(*(self.ping_address(address, size) for size in sizes))
            passing = max([passing, *(size for size, ok in zip(sizes, results, strict=True) if ok)])
            failing = min(failing, passing + sizes.step)
        return passing

    def _read_answers(self) -> None:
        # Stop when the socket is empty or a packet is truncated.
        with suppress(OSError, struct.error):
            for _ in range(len(self._answered_by_token) + 1):
                packet = self._icmp.recv(SMALL_PACKET_BYTES)
                kind, _, _, token = _ECHO.unpack_from(packet, _IP_HEADER_BYTES)
                if kind == _ECHO_REPLY and token in self._answered_by_token:
                    self._answered_by_token[token].set()


def compute_checksum(data: bytes) -> int:
    """Return the Internet checksum of an even number of bytes (RFC 1071)."""
    return -int.from_bytes(data) % 0xFFFF


def _build_ping(token: bytes, packet_bytes: int) -> bytes:
    # Zero padding doesn't affect the checksum, so compute it over the header only.
    checksum = compute_checksum(_ECHO.pack(_ECHO_REQUEST, 0, 0, token))
    header = _ECHO.pack(_ECHO_REQUEST, 0, checksum, token)
    return header.ljust(packet_bytes - _IP_HEADER_BYTES, b"\0")
