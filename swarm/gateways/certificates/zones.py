"""Look into the user's zones, and change the TXT records of challenges and the nodes' addresses."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any

import dns.asyncquery
import dns.asyncresolver
import dns.message
from dns.exception import DNSException

from swarm.gateways.certificates.failover import AddressRecord
from swarm.gateways.certificates.orders import DnsError, Record
from swarm.gateways.certificates.served import is_wildcard, to_wildcard

# Some providers answer only after they have applied the change.
_CHANGE_TIMEOUT_S = 60
_QUERY_TIMEOUT_S = 3
# This ends a loop of CNAME records.
_ALIASES_MAX = 8
_NAME_SERVERS_MAX = 13
_REASON_LENGTH_MAX = 150


class ProviderZones:
    """Implements replica.Zones and failover.Zones. The default resolver is the container's."""

    def __init__(self, provider: str, options: Mapping[str, str], resolvers: Sequence[str]) -> None:
        self._provider = provider
        self._settings = {"provider": provider, "options": options, "resolvers": resolvers}
        self._resolver = dns.asyncresolver.Resolver(configure=not resolvers)
        if resolvers:
            self._resolver.nameservers = resolvers

    async def would_hide(self, domain: str) -> bool:
        # A record below a name makes that name exist, and a wildcard then skips it (RFC 4592).
        return not is_wildcard(domain) and await self._has_address(to_wildcard(domain))

    async def place_record(self, domain: str, value: str) -> Record:
        name = target = f"_acme-challenge.{domain.removeprefix('*.')}."
        for _ in range(_ALIASES_MAX):
            if not (aliases := await self._look_up(target, "CNAME")):
                break
            target = aliases[0]
        # A name with an address belongs to a site, and our record could hide it. Such an alias
        # usually comes from a wildcard, and then ends when the record exists.
        if target != name and not await self._has_address(target):
            name = target
        return Record(await self._find_zone(name), name, value)

    async def add_record(self, record: Record) -> None:
        await self._call("add", record.zone, name=record.name, kind="TXT", value=record.value)

    async def remove_record(self, record: Record) -> None:
        await self._call("remove", record.zone, name=record.name, kind="TXT", value=record.value)

    async def resolve(self, names: Sequence[str]) -> list[tuple[str, set[str]]]:
        return await asyncio.gather(*map(self._resolve_name, names))

    async def _resolve_name(self, name: str) -> tuple[str, set[str]]:
        try:
            answers = await self._resolver.resolve_name(f"{name}.", lifetime=2 * _QUERY_TIMEOUT_S)
        except DNSException:
            return name, set()
        target = answers.canonical_name().to_text(omit_final_dot=True).lower()
        return target, set(answers.addresses())

    async def list_addresses(self, name: str) -> list[AddressRecord]:
        zone, parts = await self._find_zone(f"{name}."), name.split(".")
        parents = (parts[start:] for start in range(1, len(parts) - zone.count(".")))
        names = dict.fromkeys([name, *(".".join(["*", *parent]) for parent in parents)])
        listed = await self._call("list", zone, names=[f"{one}." for one in names])
        return [AddressRecord(zone, one.removesuffix("."), *rest) for one, *rest in listed]

    async def add_address(self, record: AddressRecord) -> None:
        await self._change_address("add", record)

    async def remove_address(self, record: AddressRecord) -> None:
        await self._change_address("remove", record)

    async def _change_address(self, action: str, record: AddressRecord) -> None:
        zone, name, address, ttl = record
        await self._call(action, zone, name=f"{name}.", kind=record.kind, value=address, ttl=ttl)

    async def _find_zone(self, name: str) -> str:
        try:
            zone = await dns.asyncresolver.zone_for_name(
                name, resolver=self._resolver, lifetime=3 * _QUERY_TIMEOUT_S
            )
        except DNSException as error:
            domain = name.removeprefix("_acme-challenge.").removesuffix(".")
            raise DnsError(f"Can't find the DNS zone of {domain}. Check DNS_RESOLVERS.") from error
        return zone.to_text(omit_final_dot=True).lower()

    async def is_visible(self, record: Record) -> bool | None:
        """Return True if the zone's name servers have the record, or None if none answers.

        A resolver would remember that the record is missing, so the servers are asked directly.
        """
        servers = (await self._look_up(f"{record.zone}.", "NS"))[:_NAME_SERVERS_MAX]
        results = await asyncio.gather(*(self._ask_server(server, record) for server in servers))
        answers = [result for result in results if result is not None]
        return all(answers) if answers else None

    async def _ask_server(self, server: str, record: Record) -> bool | None:
        query = dns.message.make_query(record.name, "TXT")
        for address in (await self._look_up(server, "A"))[:1]:
            with suppress(DNSException, OSError, EOFError):
                answer, _ = await dns.asyncquery.udp_with_fallback(query, address, _QUERY_TIMEOUT_S)
                # A server that no longer has the zone sends neither records nor the zone's SOA.
                if answer.answer or answer.authority:
                    return any(record.value in records.to_text() for records in answer.answer)
        return None

    async def _has_address(self, name: str) -> bool:
        return bool(await self._look_up(name, "A") or await self._look_up(name, "AAAA"))

    async def _look_up(self, name: str, kind: str) -> list[str]:
        try:
            answer = await self._resolver.resolve(name, kind, lifetime=_QUERY_TIMEOUT_S)
        except DNSException:
            return []
        return [record.to_text() for record in answer]

    async def _call(self, action: str, zone: str, **arguments: object) -> Any:
        """Run dns_change.py, and return its answer."""
        request = {"action": action, "zone": zone, **arguments}
        program = Path(__file__).with_name("dns_change.py")
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-P", program, stdin=PIPE, stdout=PIPE, stderr=DEVNULL
        )
        try:
            async with asyncio.timeout(_CHANGE_TIMEOUT_S):
                output, _ = await process.communicate(json.dumps(self._settings | request).encode())
        except TimeoutError:
            output = f"it didn't answer within {_CHANGE_TIMEOUT_S} s".encode()
        finally:
            with suppress(ProcessLookupError):
                process.kill()
        if code := await process.wait():
            reason = output.decode(errors="replace")[:_REASON_LENGTH_MAX] or f"exit code {code}"
            raise DnsError(
                f"The provider {self._provider} can't change the zone {zone}: "
                f"{reason.rstrip('.')}. Check DNS_CREDENTIALS."
            )
        return json.loads(output)
