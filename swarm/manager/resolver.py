"""Look up the addresses that a domain's visitors get."""

import asyncio
from collections.abc import Sequence
from importlib import import_module

# Each deployment's drill would wait this long for a silent name server.
_TIMEOUT_S = 1.0


async def resolve_domains(names: Sequence[str]) -> dict[str, set[str]]:
    """Map each name to its IPv4 and IPv6 addresses. It has none if the lookup fails.

    This skips /etc/hosts, in which many machines give their own name a loopback address.
    """
    if names:
        # Most managers never need this library.
        await asyncio.to_thread(import_module, "dns.asyncresolver")
    return dict(zip(names, await asyncio.gather(*map(_resolve, names)), strict=True))


async def _resolve(name: str) -> set[str]:
    from dns.asyncresolver import resolve_name
    from dns.exception import DNSException

    try:
        return set((await resolve_name(f"{name}.", lifetime=_TIMEOUT_S)).addresses())
    except DNSException:
        return set()
