"""Accepts TLS connections, and limits the number and lifetime of unauthenticated ones."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress

from swarm.client import SwarmError
from swarm.daemon.background import Background
from swarm.registry.access import Access

# A connection is closed if its client doesn't authenticate within this time.
ANONYMOUS_S = 30.0
# The maximum number of unauthenticated connections. At the limit, a new connection evicts the
# oldest one, so that idle connections can't lock out other clients.
ANONYMOUS_MAX = 256


class Connections:
    def __init__(self, access: Access) -> None:
        self._access = access
        self._background = Background()
        # Maps each unauthenticated connection, oldest first, to a future. The future resolves to
        # True when the client authenticates, or to False when the connection is evicted.
        self._may_stay: dict[asyncio.Protocol, asyncio.Future[bool]] = {}

    def accept(self, accepted: socket.socket, http: asyncio.Protocol) -> None:
        """Start TLS on the socket, and let `http` serve it."""
        if len(self._may_stay) >= ANONYMOUS_MAX:
            self._may_stay.pop(next(iter(self._may_stay))).set_result(False)
        may_stay = self._may_stay[http] = asyncio.get_running_loop().create_future()
        self._background.spawn(self._watch(accepted, http, may_stay))

    def admit(self, http: asyncio.Protocol) -> None:
        """Mark a connection as authenticated, which exempts it from the timeout and eviction."""
        if http in self._may_stay:
            self._may_stay.pop(http).set_result(True)

    async def _watch(
        self, accepted: socket.socket, http: asyncio.Protocol, may_stay: asyncio.Future[bool]
    ) -> None:
        handshake = asyncio.create_task(self._start_tls(accepted, http))
        await asyncio.wait([may_stay], timeout=ANONYMOUS_S)
        self._may_stay.pop(http, None)
        if may_stay.done() and may_stay.result():
            return
        handshake.cancel()
        with suppress(asyncio.CancelledError):
            if transport := await handshake:
                # In older Pythons, this fails if the TLS transport has been closed twice.
                with suppress(AttributeError):
                    transport.abort()
                return
        accepted.close()

    async def _start_tls(
        self, accepted: socket.socket, http: asyncio.Protocol
    ) -> asyncio.Transport | None:
        try:
            context = await self._access.tls_context()
            loop = asyncio.get_running_loop()
            transport, _ = await loop.connect_accepted_socket(lambda: http, accepted, ssl=context)
        except (OSError, SwarmError):
            accepted.close()
            return None
        return transport
