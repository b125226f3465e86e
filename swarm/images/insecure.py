"""The registries that may use plain HTTP or an unverified certificate."""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from swarm.model.images.reference import is_loopback, parse


@dataclass(slots=True)
class InsecureRegistries:
    """The setting `insecure-registry`. Each entry is HOST[:PORT] or a subnet, as in Docker."""

    entries: Sequence[str] = ()

    def allows(self, registry: str) -> bool:
        """Return True if HOST[:PORT] is listed or on loopback. This may block on a DNS lookup."""
        if is_loopback(registry) or registry.lower() in self.entries:
            return True
        subnets = [ipaddress.ip_network(entry) for entry in self.entries if "/" in entry]
        addresses = _addresses_of(registry) if subnets else []
        # A login could go to any of the name's addresses, so all of them must be allowed.
        return bool(addresses) and all(
            any(address in subnet for subnet in subnets) for address in addresses
        )


def parse_entry(text: str) -> str:
    """Return the normal form of an entry, or raise ValueError."""
    entry = text.strip().lower().removeprefix("http://").removeprefix("https://").rstrip("/")
    try:
        if "/" in entry:
            return str(ipaddress.ip_network(entry, strict=False))
        if parse(f"{entry}/app").domain == entry and urlsplit(f"//{entry}").port != 0:
            return entry
    except ValueError:
        pass
    raise ValueError(f"'{text}' is neither HOST[:PORT] nor a subnet such as 192.168.1.0/24")


def plain_http_message(registry: str) -> str:
    return (
        f"Registry {registry} uses plain HTTP. To allow that, add "
        f'`insecure-registry = ["{registry}"]` to swarmd.toml on each node, and reload swarmd.'
    )


def untrusted_message(registry: str, reason: str) -> str:
    return (
        f"The certificate of registry {registry} isn't trusted ({reason}). On each node, copy its "
        f"authority's certificate to /etc/docker/certs.d/{registry}/ca.crt, or add "
        f'`insecure-registry = ["{registry}"]` to swarmd.toml and reload swarmd.'
    )


def _addresses_of(registry: str) -> list[ipaddress.IPv4Address | ipaddress.IPv6Address]:
    try:
        found = socket.getaddrinfo(urlsplit(f"//{registry}").hostname or "", None)
        return [ipaddress.ip_address(address[0]) for *_, address in found]
    except (OSError, ValueError):
        return []
