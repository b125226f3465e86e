"""Give each DNS provider the interface of addresses.Zone. The names are those of dns-lexicon."""

from __future__ import annotations

import logging
import socket
from collections.abc import Collection, Generator, Mapping, Sequence
from contextlib import contextmanager
from ipaddress import ip_address
from typing import Any
from urllib.parse import urlsplit

import dns.message
import dns.query
import dns.rcode
import dns.resolver
import dns.tsig
import dns.update
from lexicon.client import Client
from lexicon.config import ConfigResolver

from swarm.gateways.certificates.addresses import ALIAS, KINDS, Row

_TIMEOUT_S = 10
_CHALLENGE_TTL_S = 60
# Lexicon knows these providers' name for the zone itself only with this prefix.
_APEX_PREFIX_BY_PROVIDER = {"digitalocean": "@.", "hetzner": "@.", "ovh": ".", "vultr": "."}
# An id names one record only at these providers. At others it can name all values of a name.
_DELETE_BY_ID = ("cloudflare", "digitalocean", "ovh", "vultr")
# OVH needs a request for each record, and Hetzner shares its hourly limit with the user's servers.
_READ_BY_NAME = ("hetzner", "ovh")
_ROUTE53_STAR = "\\052"


class SignedUpdates:
    """A zone that takes updates by RFC 2136. Lexicon's own version ignores a refusal."""

    def __init__(self, name: str, options: Mapping[str, str]) -> None:
        self.name = name
        algorithm = options.get("key_algorithm", "hmac-sha256")
        self._key = dns.tsig.Key(options["key_name"], options["key_secret"], algorithm)
        self._server = urlsplit(f"//{options['server']}")

    def read(self, name: str) -> Collection[Row]:
        return [row for kind in KINDS for row in self._read_set(name, kind)]

    def add(self, row: Row) -> None:
        update = dns.update.UpdateMessage(self.name, keyring=self._key)
        update.add(f"{row.name}.", row.ttl, row.kind, row.value)
        self._send(update)

    def remove(self, row: Row) -> None:
        update = dns.update.UpdateMessage(self.name, keyring=self._key)
        update.delete(f"{row.name}.", row.kind, row.value)
        self._send(update)

    def change_text(self, name: str, value: str, *, adds: bool) -> None:
        (self.add if adds else self.remove)(Row(name, "TXT", value, _CHALLENGE_TTL_S))

    def publish(self) -> None:
        """Do nothing, because each update takes effect by itself."""

    def _read_set(self, name: str, kind: str) -> list[Row]:
        # A query would also find a wildcard's records. This empty update tests the name itself.
        update = dns.update.UpdateMessage(self.name, keyring=self._key)
        update.present(f"{name}.", kind)
        if self._send(update, dns.rcode.NXRRSET).rcode() == dns.rcode.NXRRSET:
            return []
        sets: list[Any] = self._send(dns.message.make_query(f"{name}.", kind)).answer
        return [Row(name, kind, str(ip_address(str(one))), rrs.ttl) for rrs in sets for one in rrs]

    def _send(self, message: dns.message.Message, *allowed: int) -> dns.message.Message:
        address = self._server.hostname, self._server.port or 53
        with socket.create_connection(address, _TIMEOUT_S) as connection:
            connection.settimeout(0)
            answer = dns.query.tcp(message, "", _TIMEOUT_S, sock=connection)
        if answer.rcode() not in (dns.rcode.NOERROR, *allowed):
            raise ValueError(f"the server answered {dns.rcode.to_text(answer.rcode())}")
        return answer


class _Settings(ConfigResolver):
    """Has a TTL for each change, which can be 0."""

    ttl: Any = None

    def resolve(self, config_key: str) -> str | None:
        is_set = config_key == "lexicon:ttl" and self.ttl is not None
        return self.ttl if is_set else super().resolve(config_key)


class _RaiseLoggedError(logging.Handler):
    """Lexicon's class for Route 53 only logs a refusal, and then reports success."""

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info and record.exc_info[1]:
            raise record.exc_info[1]


logging.getLogger("lexicon._private.providers.route53").addHandler(_RaiseLoggedError())


class LexiconZone:
    """A zone behind one of Lexicon's classes. Addresses work only for FAILOVER_PROVIDERS."""

    def __init__(self, name: str, provider: str, operations: Any, settings: _Settings) -> None:
        self.name = name
        self._provider = provider
        self._operations = operations
        self._settings = settings
        # Maps a row to Lexicon's records for it, which have the provider's spelling.
        self._records_by_row: dict[Row, list[dict[str, Any]]] = {}
        # The whole zone is read again only after a change.
        self._is_current = False

    def read(self, name: str) -> Collection[Row]:
        if self._provider in _READ_BY_NAME:
            spelled = self._spell(name)
            self._index([one for k in KINDS for one in self._operations.list_records(k, spelled)])
        elif not self._is_current:
            self._index(self._operations.list_records())
            self._is_current = True
        return [*self._records_by_row]

    def add(self, row: Row) -> None:
        self._begin_change(row)
        _require(self._operations.create_record(row.kind, self._spell(row.name), row.value))

    def remove(self, row: Row) -> None:
        self._begin_change(row)
        delete = self._operations.delete_record
        for record in self._records_by_row[row]:
            if self._provider in _DELETE_BY_ID:
                # OVH's filter for a name also finds other names, so Lexicon must not search.
                _require(delete(identifier=record["id"]))
            else:
                name, content = self._spell(row.name), record["content"]
                _require(delete(rtype=row.kind, name=name, content=content))

    def change_text(self, name: str, value: str, *, adds: bool) -> None:
        change = self._operations.create_record if adds else self._operations.delete_record
        _require(change(rtype="TXT", name=f"{name}.", content=value))

    def publish(self) -> None:
        """Finish an interrupted change. OVH lists a change before a second request applies it."""
        if self._provider == "ovh":
            self._operations.provider._post(f"/domain/zone/{self.name}/refresh")  # noqa: SLF001

    def _begin_change(self, row: Row) -> None:
        # Route 53 writes the whole set again with this TTL, also for a deletion.
        self._settings.ttl, self._is_current = row.ttl, False

    def _spell(self, name: str) -> str:
        prefix = _APEX_PREFIX_BY_PROVIDER.get(self._provider, "") if name == self.name else ""
        star = _ROUTE53_STAR if self._provider == "route53" else "*"
        return f"{prefix}{name.replace('*', star)}."

    def _index(self, records: list[dict[str, Any]]) -> None:
        self._records_by_row, disabled = {}, self._list_disabled()
        for record in records:
            row = _to_row(record)
            if (row.name, record["content"]) in disabled:
                row = row._replace(kind=f"disabled {row.kind}")
            self._records_by_row.setdefault(row, []).append(record)

    def _list_disabled(self) -> set[tuple[str, str]]:
        """Return the names and values that PowerDNS doesn't serve. Lexicon lists them too."""
        if self._provider != "powerdns":
            return set()
        return {
            (_to_plain_name(one["name"]), record["content"])
            for one in self._operations.provider.zone_data()["rrsets"]
            for record in one["records"]
            if record.get("disabled")
        }


def _to_row(record: dict[str, Any]) -> Row:
    kind, value = record["type"], str(record["content"])
    if kind in (*KINDS, "CNAME"):
        try:
            value = str(ip_address(value))
        except ValueError:
            # Route 53 lists an alias as an address record whose value is a name.
            kind, value = ALIAS, _to_plain_name(value)
    return Row(_to_plain_name(record["name"]), kind, value, int(record.get("ttl") or 0))


def _to_plain_name(name: str) -> str:
    return name.lower().replace(_ROUTE53_STAR, "*").removeprefix("@").strip(".")


def _require(result: object) -> None:
    if result is False:
        raise ValueError("it has refused the change")


@contextmanager
def open_zone(
    name: str, provider: str, options: Mapping[str, str], resolvers: Sequence[str]
) -> Generator[SignedUpdates | LexiconZone]:
    if provider == "rfc2136":
        yield SignedUpdates(name, options)
        return
    if resolvers:
        dns.resolver.get_default_resolver().nameservers = resolvers
    settings = _Settings()
    # Without the last option, Lexicon downloads the list of public suffixes, and guesses the zone.
    settings.with_dict(
        {"provider_name": provider, provider: options, "domain": name, "resolve_zone_name": True}
    )
    with Client(settings) as operations:
        yield LexiconZone(name, provider, operations, settings)
