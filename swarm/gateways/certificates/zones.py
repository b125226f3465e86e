"""Look into the user's zones, and change the TXT records of challenges and the nodes' addresses."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any

import dns.asyncquery
import dns.asyncresolver
import dns.message
from dns.exception import DNSException

from swarm.gateways.certificates.addresses import ALIASES_MAX, FAILOVER_PROVIDERS, ChangeError
from swarm.gateways.certificates.dns_check import AddressRecord
from swarm.gateways.certificates.orders import DnsError, Record
from swarm.gateways.certificates.served import is_wildcard, to_wildcard

# Some providers answer only after they have applied the change.
_CHANGE_TIMEOUT_S = 60
_QUERY_TIMEOUT_S = 3
_NAME_SERVERS_MAX = 13
_REASON_LENGTH_MAX = 150
# This leaves room for the records that a change has hit.
_FINDING_LENGTH_MAX = 800
# A provider that needs several requests for each name must still finish a list in time.
_NAMES_PER_CALL = 20
# The folder that has the package swarm.
_ROOT = Path(__file__).parents[3]


class ProviderZones:
    """Implements replica.Zones and failover.Zones. The default resolver is the container's."""

    def __init__(self, provider: str, options: Mapping[str, str], resolvers: Sequence[str]) -> None:
        self.may_change_addresses = provider in FAILOVER_PROVIDERS
        self._provider = provider
        self._settings = {"provider": provider, "options": options, "resolvers": resolvers}
        self._resolvers = resolvers

    @cached_property
    def _resolver(self) -> dns.asyncresolver.Resolver:
        resolver = dns.asyncresolver.Resolver(configure=not self._resolvers)
        if self._resolvers:
            resolver.nameservers = self._resolvers
        return resolver

    async def would_hide(self, domain: str) -> bool:
        # A record below a name makes that name exist, and a wildcard then skips it (RFC 4592).
        return not is_wildcard(domain) and await self._has_address(to_wildcard(domain))

    async def place_record(self, domain: str, value: str) -> Record:
        name = target = f"_acme-challenge.{domain.removeprefix('*.')}."
        for _ in range(ALIASES_MAX):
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
        found = await self._list(await self._find_zone(f"{name}."), [name], publishes=True)
        return found[name]

    async def find_addresses(
        self, names: Sequence[str]
    ) -> Mapping[str, list[AddressRecord] | DnsError]:
        found: dict[str, list[AddressRecord] | DnsError] = {}
        names_by_zone: dict[str, list[str]] = {}
        for name in names:
            try:
                names_by_zone.setdefault(await self._find_zone(f"{name}."), []).append(name)
            except DnsError as error:
                found[name] = error
        for zone, members in names_by_zone.items():
            try:
                for start in range(0, len(members), _NAMES_PER_CALL):
                    found |= await self._list(zone, members[start : start + _NAMES_PER_CALL])
            except DnsError as error:
                found |= {name: error for name in members if name not in found}
        return found

    async def _list(
        self, zone: str, names: list[str], *, publishes: bool = False
    ) -> dict[str, list[AddressRecord]]:
        listed = await self._call("list", zone, names=names, publishes=publishes)
        return {
            name: [AddressRecord(zone, owner, address, ttl) for owner, _, address, ttl in rows]
            for name, rows in zip(names, listed, strict=True)
        }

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
        command = sys.executable, "-P", "-m", "swarm.gateways.certificates.dns_change"
        path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(_ROOT)]))
        process = await asyncio.create_subprocess_exec(
            *command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL, env=os.environ | {"PYTHONPATH": path}
        )
        try:
            async with asyncio.timeout(_CHANGE_TIMEOUT_S):
                output, _ = await process.communicate(json.dumps(self._settings | request).encode())
        except TimeoutError:
            output = f"it didn't answer within {_CHANGE_TIMEOUT_S} s".encode()
        finally:
            with suppress(ProcessLookupError):
                process.kill()
        if (code := await process.wait()) == ChangeError.EXIT_CODE:
            finding = output.decode(errors="replace")[:_FINDING_LENGTH_MAX]
            raise DnsError(f"The change at {self._provider} has gone wrong, because {finding}.")
        if code:
            reason = output.decode(errors="replace")[:_REASON_LENGTH_MAX] or f"exit code {code}"
            raise DnsError(
                f"The provider {self._provider} can't change the zone {zone}: "
                f"{reason.rstrip('.')}. Check DNS_CREDENTIALS."
            )
        return json.loads(output)
