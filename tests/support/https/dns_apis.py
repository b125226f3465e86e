"""Stand-ins for the APIs of DNS providers, behind Lexicon's real classes. They open no socket.

Each follows its provider's API reference in what can make us change the wrong record: the spelling
of names, the filters, the pages and the TTLs. The pages are smaller than the real ones.
"""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Iterable
from contextlib import redirect_stdout
from ipaddress import ip_address
from itertools import count, groupby
from typing import Any
from unittest.mock import patch
from urllib.parse import parse_qsl, unquote, urlsplit

import dns.name
import pytest
import requests
from botocore.exceptions import ClientError

from swarm.gateways.certificates import dns_change
from swarm.gateways.certificates.addresses import Row
from swarm.gateways.certificates.orders import DnsError
from swarm.gateways.certificates.zones import ProviderZones

ZONE = "example.com"
_PAGE_SIZE = 4
_KEYS = (
    "auth_token auth_access_key auth_access_secret auth_application_key auth_application_secret "
    "auth_consumer_key"
)
_OPTIONS = dict.fromkeys(_KEYS.split(), "k" * 64) | {
    "auth_entrypoint": "ovh-eu",
    "pdns_server": "http://powerdns.invalid",
}


class RefusalError(Exception):
    """Its argument is an HTTP status."""


def _require(condition: object, status: int = 422) -> None:
    if not condition:
        raise RefusalError(status)


def _to_relative(name: str, apex: str) -> str:
    return apex if name == ZONE else name.removesuffix(f".{ZONE}")


def _to_full(name: str, apex: str) -> str:
    _require(name == apex or name not in ("", "@"))
    return ZONE if name == apex else f"{name}.{ZONE}"


def _cut_page(items: list[Any], number: object) -> tuple[list[Any], int, int]:
    """Return a page's items, its number and the last number. Both count from 1."""
    page = int(number or 1)
    last = max(1, -(-len(items) // _PAGE_SIZE))
    return items[(page - 1) * _PAGE_SIZE : page * _PAGE_SIZE], page, last


class Api:
    """One zone. A subclass has `answer`, which gets the parts of the path after the host."""

    # The TTL of a record that is written without one.
    default_ttl = 3600

    def __init__(self, rows: Iterable[Row]) -> None:
        self._ids = count(1)
        self.row_by_id = {str(next(self._ids)): row for row in rows}
        self.is_read_only = False
        self.requests = 0
        # This is called after each request that writes.
        self.after_write: Callable[[], object] = lambda: None

    def list_served(self) -> set[Row]:
        """Return what the name servers answer. They spell each IPv6 address in one way."""
        return {
            row._replace(value=str(ip_address(row.value))) if row.kind == "AAAA" else row
            for row in self._list_published()
        }

    def _list_published(self) -> Iterable[Row]:
        return self.row_by_id.values()

    def answer(self, method: str, path: list[str], query: dict[str, str], body: Any) -> Any:
        raise NotImplementedError

    def create(self, name: str, kind: str, value: str, ttl: int | None) -> str:
        key = str(next(self._ids))
        self.row_by_id[key] = Row(name, kind, value, self.default_ttl if ttl is None else ttl)
        return key

    def drop(self, test: Callable[[Row], object]) -> None:
        self.row_by_id = {key: row for key, row in self.row_by_id.items() if not test(row)}

    def _delete(self, key: str) -> None:
        _require(self.row_by_id.pop(key, None), 404)

    def _list_sets(self) -> list[tuple[str, str, int, list[str]]]:
        groups = groupby(sorted(self.row_by_id.values()), lambda row: row[:2])
        sets = [(key, list(rows)) for key, rows in groups]
        return [(*key, rows[0].ttl, [row.value for row in rows]) for key, rows in sets]

    def _replace_set(self, name: str, kind: str, values: list[str], ttl: int) -> None:
        self.drop(lambda row: row[:2] == (name, kind))
        for value in values:
            self.create(name, kind, value, ttl)

    def send(self, request: requests.PreparedRequest, **_: object) -> requests.Response:
        url, response = urlsplit(request.url), requests.Response()
        path, query = unquote(url.path).split("/")[1:], dict(parse_qsl(url.query, True))
        self.requests += 1
        response.status_code, answer = 200, None
        try:
            _require(request.method == "GET" or not self.is_read_only, 403)
            answer = self.answer(request.method, path, query, json.loads(request.body or "{}"))
        except RefusalError as error:
            response.status_code, answer = error.args[0], {"errors": []}
        if request.method != "GET":
            self.after_write()
        response.request, response.raw = request, io.BytesIO(json.dumps(answer).encode())
        return response


class Cloudflare(Api):
    """Names are full. A TTL of 1 means "automatic"."""

    default_ttl = 1

    def answer(self, method, path, query, body):
        if method == "POST":
            _require(f".{body['name']}".endswith(f".{ZONE}") and body.get("ttl") != 0, 400)
            self.create(body["name"], body["type"], body["content"], body.get("ttl"))
        elif method == "DELETE":
            self._delete(path[-1])
        records = [
            {"id": key, "name": row.name, "type": row.kind, "content": row.value, "ttl": row.ttl}
            for key, row in self.row_by_id.items()
        ]
        found = [one for one in records if all(one.get(k, v) == v for k, v in query.items())]
        zones = [{"id": "zone", "name": ZONE}]
        result, page, last = _cut_page(zones if path[-1] == "zones" else found, query.get("page"))
        return {
            "success": True,
            "result": result,
            "result_info": {"page": page, "total_pages": last},
        }


class DigitalOcean(Api):
    """Names are relative, and the zone's own is "@". The next page is a URL."""

    default_ttl = 1800
    apex = "@"

    def answer(self, method, path, query, body):
        if method == "POST":
            name = _to_full(body["name"], self.apex)
            return {
                "record": {"id": self.create(name, body["type"], body["data"], body.get("ttl"))}
            }
        if method == "DELETE":
            return self._delete(path[-1])
        records = [
            {
                "id": key,
                "name": _to_relative(name, self.apex),
                "type": kind,
                "data": value,
                "ttl": ttl,
            }
            for key, (name, kind, value, ttl) in self.row_by_id.items()
        ]
        return self._to_page(records, query)

    def _to_page(self, records, query):
        found, page, last = _cut_page(records, query.get("page"))
        url = f"https://api.digitalocean.com/v2/domains/{ZONE}/records?page={page + 1}"
        return {"domain_records": found, "links": {"pages": {"next": url}} if page < last else {}}


class Vultr(DigitalOcean):
    """The zone's own name is empty. The next page is a cursor."""

    default_ttl = 300
    apex = ""

    def _to_page(self, records, query):
        found, page, last = _cut_page(records, query.get("cursor"))
        links = {"next": str(page + 1) if page < last else ""}
        return {"domains": [{"domain": ZONE}], "records": found, "meta": {"links": links}}


class Ovh(Api):
    """A filter is a pattern, and an empty one matches all. Only a refresh publishes changes."""

    default_ttl = 0

    def __init__(self, rows: Iterable[Row]) -> None:
        super().__init__(rows)
        self._published = [*self.row_by_id.values()]

    def _list_published(self) -> Iterable[Row]:
        return self._published

    def answer(self, method, path, query, body):
        fixed = {"time": 0, "": [ZONE], "status": {"isDeployed": True}}
        if path[-1] in fixed:
            return fixed[path[-1]]
        if path[-1] == "refresh":
            self._published = [*self.row_by_id.values()]
            return None
        if method == "POST":
            name = _to_full(body["subDomain"], "")
            return {"id": self.create(name, body["fieldType"], body["target"], body.get("ttl"))}
        if method == "DELETE":
            return self._delete(path[-1])
        if path[-1] == "record":
            return [
                key
                for key, row in self.row_by_id.items()
                if query.get("fieldType", row.kind) == row.kind
                and query.get("subDomain", "") in _to_relative(row.name, "")
            ]
        name, kind, value, ttl = self.row_by_id[path[-1]]
        part = _to_relative(name, "")
        return {"id": path[-1], "subDomain": part, "fieldType": kind, "target": value, "ttl": ttl}


class Hetzner(Api):
    """A set has one TTL, which may be null. An addition must not name another. "@" is the zone."""

    default_ttl = 0

    def answer(self, method, path, query, body):
        if path[-1] == ZONE:
            return {"zone": {"id": 1}}
        if method == "POST":
            name, kind = _to_full(path[-4], "@"), path[-3]
            [value] = (one["value"] for one in body["records"])
            ttls = {row.ttl for row in self.row_by_id.values() if row[:2] == (name, kind)}
            if path[-1] == "remove_records":
                self.drop(lambda row: row[:3] == (name, kind, value))
            else:
                _require(body["ttl"] is None or ttls <= {body["ttl"]})
                self.create(name, kind, value, next(iter(ttls), body["ttl"]))
            return {"action": {"id": 1, "status": "success"}}
        sets = [
            {"name": _to_relative(name, "@"), "type": kind, "ttl": ttl or None}
            | {"records": [{"value": value} for value in values]}
            for name, kind, ttl, values in self._list_sets()
        ]
        found = [one for one in sets if all(one.get(k, v) == v for k, v in query.items())]
        found, page, last = _cut_page(found, query.get("page"))
        pages = {"page": page, "next_page": page + 1, "last_page": last}
        return {"rrsets": found, "meta": {"pagination": pages}}


class PowerDns(Api):
    """A change replaces a set. A record whose value is in `disabled` isn't served."""

    disabled: frozenset[str] = frozenset()

    def answer(self, method, path, query, body):
        for one in body.get("rrsets", ()):
            values = [record["content"] for record in one["records"]]
            self._replace_set(one["name"].removesuffix("."), one["type"], values, one["ttl"])
        sets = [
            {"name": f"{name}.", "type": kind, "ttl": ttl}
            | {"records": [{"content": one, "disabled": one in self.disabled} for one in values]}
            for name, kind, ttl, values in self._list_sets()
        ]
        return {"kind": "Native", "rrsets": sets}


class Route53(Api):
    """A change replaces a set with its TTL. A star is listed in octal. An alias has no TTL."""

    def call(self, operation: str, arguments: dict[str, Any]) -> dict[str, Any]:
        self.requests += 1
        if operation == "ListHostedZonesByName":
            return {"HostedZones": [{"Name": f"{ZONE}.", "Id": "zone"}], "IsTruncated": False}
        if operation == "ChangeResourceRecordSets":
            if self.is_read_only:
                raise ClientError({"Error": {"Code": "AccessDenied", "Message": "403"}}, operation)
            for change in arguments["ChangeBatch"]["Changes"]:
                one = change["ResourceRecordSet"]
                name = one["Name"].replace("\\052", "*").removesuffix(".")
                values = [record["Value"] for record in one["ResourceRecords"]]
                kept = [] if change["Action"] == "DELETE" else values
                self._replace_set(name, one["Type"], kept, one["TTL"])
            self.after_write()
            return {}
        sets = [self._describe_set(*one) for one in self._list_sets()]
        first = arguments.get("StartRecordName"), arguments.get("StartRecordType")
        rest = (
            sets[[(one["Name"], one["Type"]) for one in sets].index(first) :] if first[0] else sets
        )
        answer = {"ResourceRecordSets": rest[:_PAGE_SIZE], "IsTruncated": len(rest) > _PAGE_SIZE}
        for one in rest[_PAGE_SIZE:][:1]:
            answer |= {"NextRecordName": one["Name"], "NextRecordType": one["Type"]}
        return answer

    def _describe_set(self, name: str, kind: str, ttl: int, values: list[str]) -> dict[str, Any]:
        head = {"Name": name.replace("*", "\\052") + ".", "Type": kind}
        if kind == "A" and values[0].endswith("."):
            return head | {"AliasTarget": {"DNSName": values[0]}}
        return head | {"TTL": ttl, "ResourceRecords": [{"Value": value} for value in values]}


API_BY_PROVIDER = {
    "cloudflare": Cloudflare,
    "digitalocean": DigitalOcean,
    "hetzner": Hetzner,
    "ovh": Ovh,
    "powerdns": PowerDns,
    "route53": Route53,
    "vultr": Vultr,
}


class LocalZones(ProviderZones):
    """Runs dns_change.py in this process."""

    async def _find_zone(self, name: str) -> str:
        if not f".{name}".endswith(f".{ZONE}."):
            raise DnsError("It has no zone.")
        return ZONE

    async def _call(self, action: str, zone: str, **arguments: object) -> Any:
        request = json.dumps(self._settings | {"action": action, "zone": zone, **arguments})
        with patch("sys.stdin", io.StringIO(request)), redirect_stdout(io.StringIO()) as output:
            try:
                dns_change.main()
            except SystemExit:
                raise DnsError(output.getvalue()) from None
        return json.loads(output.getvalue())


def connect(monkeypatch: pytest.MonkeyPatch, provider: str, api: Api) -> LocalZones:
    """Send all requests of Lexicon to the stand-in."""
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setattr("dns.resolver.zone_for_name", dns.name.from_text)
    monkeypatch.setattr("requests.adapters.HTTPAdapter.send", api.send)
    monkeypatch.setattr("botocore.client.BaseClient._make_api_call", lambda _, *a: api.call(*a))
    return LocalZones(provider, _OPTIONS, [])
