"""Ping other nodes to detect unreachable ones sooner than the managers can.

The remote kernel replies to pings, so an agent restart doesn't cause a false alarm. Detection takes
at most 0.8 s, which is less than the time before a TCP client retransmits its SYN.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress

from swarm.worker.core.network.facts import inner_address

PERIOD_S = 0.5
ANSWER_TIMEOUT_S = 0.1
# Occasional packet loss is normal, so a node is unreachable only after this many missed pings.
ATTEMPTS = 3

# An ICMP echo packet consists of a type, code, checksum, identifier and sequence number (RFC 792).
_ECHO_REQUEST = bytes.fromhex("0800 f7fe 0001 0000")
_ECHO_REPLY = bytes.fromhex("0000 fffe 0001 0000")
_PACKET_BYTES_MAX = 128
# Read at most this many packets at a time, so that an ICMP flood can't stall the event loop.
_PACKETS_PER_READ = 256
# This socket option lists the ICMP types that the kernel drops. Only echo replies (0) are left.
_SOL_RAW, _ICMP_FILTER, _ALL_BUT_ECHO_REPLIES = 255, 1, ~1


class PeerWatcher:
    """Pings other nodes and calls `report` whenever the set of unresponsive nodes changes.

    The watcher takes ownership of `icmp`, a non-blocking raw socket bound to the router's address.
    """

    def __init__(self, icmp: socket.socket, report: Callable[[frozenset[int]], None]) -> None:
        icmp.setsockopt(_SOL_RAW, _ICMP_FILTER, _ALL_BUT_ECHO_REPLIES)
        self._socket = icmp
        self._report = report
        self._number_by_address: dict[str, int] = {}
        self._unanswered: set[str] = set()
        asyncio.get_running_loop().add_reader(icmp, self._read_answers)
        self._pinging = asyncio.create_task(self._ping_forever())

    def set_peers(self, numbers: Iterable[int]) -> None:
        self._number_by_address = {inner_address(number): number for number in numbers}
        self._unanswered.intersection_update(self._number_by_address)

    def close(self) -> None:
        self._pinging.cancel()
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()

    async def _ping_forever(self) -> None:
        clock = asyncio.get_running_loop().time
        reported: frozenset[int] | None = None
        while True:
            next_round_at = clock() + PERIOD_S
            silent = await self._find_silent_nodes()
            if silent != reported:
                reported = silent
                self._report(silent)
            await asyncio.sleep(next_round_at - clock())

    async def _find_silent_nodes(self) -> frozenset[int]:
        self._unanswered = set(self._number_by_address)
        for _ in range(ATTEMPTS):
            for address in list(self._unanswered):
                # Treat a failure to send like a lost ping.
                with suppress(OSError):
                    self._socket.sendto(_ECHO_REQUEST, (address, 0))
                # Read the replies after each ping. Otherwise they could overflow the socket's
                # buffer.
                self._read_answers()
            if not self._unanswered:
                break
            await asyncio.sleep(ANSWER_TIMEOUT_S)
            # If the event loop was busy, replies that arrived in time may still be unread.
            self._read_answers()
        return frozenset(self._number_by_address[address] for address in self._unanswered)

    def _read_answers(self) -> None:
        with suppress(OSError):  # BlockingIOError means that there are no more replies to read.
            for _ in range(_PACKETS_PER_READ):
                packet, (sender, _) = self._socket.recvfrom(_PACKET_BYTES_MAX)
                if packet.endswith(_ECHO_REPLY):
                    self._unanswered.discard(sender)
