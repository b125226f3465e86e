"""Provides the registry's TLS certificate, using the manager's settings."""

from __future__ import annotations

import asyncio
import math
import os
import ssl
import time

from swarm import api
from swarm.client import Client, SwarmError
from swarm.host.descriptors import memfd_create
from swarm.security.certificates import REGISTRY_LIFETIME, create_request

# The minimum time between requests for the registry's settings. Any unauthenticated connection
# triggers such a request, so they are rate-limited to protect the manager.
_READ_INTERVAL_S = 0.02
_RENEW_AFTER_S = REGISTRY_LIFETIME.total_seconds() / 2


class Access:
    def __init__(self, client: Client) -> None:
        self._client = client
        self._reading = asyncio.Lock()
        self._read_at = -math.inf
        self._settings: api.GetRegistryResponse | SwarmError = SwarmError("")
        self._issuing = asyncio.Lock()
        self._context: ssl.SSLContext | None = None
        self._issued_for: list[bytes | str] = []
        self._issued_at = 0.0

    async def tls_context(self) -> ssl.SSLContext:
        """Return a context whose certificate has the registry's current addresses and root.

        Raise OSError if the manager doesn't answer and there is no earlier certificate.
        """
        try:
            settings = await self._current_settings()
            async with self._issuing:
                is_old = abs(time.time() - self._issued_at) > _RENEW_AFTER_S
                wanted = [settings.root_certificate_pem, *settings.addresses]
                if is_old or self._issued_for != wanted:
                    self._context = await asyncio.to_thread(self._create_context)
                    self._issued_for, self._issued_at = wanted, time.time()
        except SwarmError as error:
            if self._context is None:
                raise OSError(error.message) from None
        assert self._context is not None
        return self._context

    async def _current_settings(self) -> api.GetRegistryResponse:
        """Fetch the registry's settings from the manager. Concurrent callers share one request.

        The result is never older than this call, so an added host works immediately.
        """
        called_at = time.monotonic()
        async with self._reading:
            if self._read_at < called_at:
                await asyncio.sleep(max(0, self._read_at + _READ_INTERVAL_S - time.monotonic()))
                began_at = time.monotonic()
                try:
                    self._settings = await asyncio.to_thread(self._client.registry.get)
                except SwarmError as error:
                    self._settings = error
                self._read_at = began_at
            if isinstance(self._settings, SwarmError):
                raise SwarmError(self._settings.message)
            return self._settings

    def _create_context(self) -> ssl.SSLContext:
        keys = create_request()
        certificate_pem = self._client.registry.create_certificate(keys.csr_pem)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        # The ssl module loads keys only from files. Use a memfd to keep the private key off the
        # disk.
        with os.fdopen(memfd_create("registry-key"), "wb", buffering=0) as file:
            file.write(certificate_pem + keys.key_pem)
            context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
        return context
