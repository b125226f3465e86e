"""Add or remove one record at a DNS provider, or list addresses. This runs as its own process.

It reads a request as JSON from stdin, and prints JSON. After a failure, it prints the reason and
exits with 1. Lexicon's requests have no timeouts, and its log can quote passwords. So zones.py
kills this process if it hangs, and drops its stderr.
"""

from __future__ import annotations

import json
import socket
import sys
from contextlib import AbstractContextManager, nullcontext
from ipaddress import ip_address
from typing import Any
from urllib.parse import quote, quote_plus, urlsplit

import dns.message
import dns.query
import dns.rcode
import dns.resolver
import dns.tsig
import dns.update
import requests
from lexicon.client import Client
from lexicon.config import ConfigResolver

_TIMEOUT_S = 10
_TTL_S = 60
_KINDS = ("A", "AAAA")


class _SignedUpdates:
    """Has the methods of Lexicon's zones for RFC 2136. Lexicon's own version ignores a refusal."""

    def __init__(self, request: dict[str, Any]) -> None:
        options = request["options"]
        algorithm = options.get("key_algorithm", "hmac-sha256")
        self._key = dns.tsig.Key(options["key_name"], options["key_secret"], algorithm)
        self._server = urlsplit(f"//{options['server']}")
        self._zone, self._ttl = request["zone"], request.get("ttl", _TTL_S)

    def create_record(self, rtype: str, name: str, content: str) -> None:
        update = dns.update.UpdateMessage(self._zone, keyring=self._key)
        update.add(name, self._ttl, rtype, content)
        self._send(update)

    def delete_record(self, rtype: str, name: str, content: str) -> None:
        update = dns.update.UpdateMessage(self._zone, keyring=self._key)
        update.delete(name, rtype, content)
        self._send(update)

    def list_records(self, rtype: str, name: str) -> list[dict[str, Any]]:
        # A query would also find a wildcard's records. This empty update tests the name itself.
        update = dns.update.UpdateMessage(self._zone, keyring=self._key)
        update.present(name, rtype)
        if self._send(update, dns.rcode.NXRRSET).rcode() == dns.rcode.NXRRSET:
            return []
        sets: list[Any] = self._send(dns.message.make_query(name, rtype)).answer
        return [{"name": name, "content": str(one), "ttl": rrs.ttl} for rrs in sets for one in rrs]

    def _send(self, message: dns.message.Message, *allowed: int) -> dns.message.Message:
        address = self._server.hostname, self._server.port or 53
        with socket.create_connection(address, _TIMEOUT_S) as connection:
            connection.settimeout(0)
            answer = dns.query.tcp(message, "", _TIMEOUT_S, sock=connection)
        if answer.rcode() not in (dns.rcode.NOERROR, *allowed):
            raise ValueError(f"the server answered {dns.rcode.to_text(answer.rcode())}")
        return answer


def _open_zone(request: dict[str, Any]) -> AbstractContextManager[Any]:
    if request["provider"] == "rfc2136":
        return nullcontext(_SignedUpdates(request))
    if request["resolvers"]:
        dns.resolver.get_default_resolver().nameservers = request["resolvers"]
    settings = {
        "provider_name": request["provider"],
        request["provider"]: request["options"],
        "domain": request["zone"],
        # Otherwise Lexicon downloads the list of public suffixes, and guesses the zone.
        "resolve_zone_name": True,
    }
    ttl = {"ttl": request["ttl"]} if "ttl" in request else {}
    return Client(ConfigResolver().with_dict(settings | ttl))


def _list_addresses(zone: Any, name: str, *kinds: str) -> dict[str, int]:
    """Map each of a name's addresses to its TTL. Some providers list other names too."""
    return {
        str(ip_address(one["content"])): int(one.get("ttl") or _TTL_S)
        for kind in kinds
        for one in zone.list_records(rtype=kind, name=name)
        if one["name"].lower().removesuffix(".") == name.removesuffix(".")
    }


def _spell_name(zone: Any, request: dict[str, Any], name: str) -> str:
    """Return the provider's spelling. Some know the zone's own name only as @.example.com."""
    is_apex = name == f"{request['zone']}."
    return f"@.{name}" if is_apex and _list_addresses(zone, f"@.{name}", *_KINDS) else name


def _change_record(zone: Any, request: dict[str, Any], name: str) -> None:
    change = zone.create_record if request["action"] == "add" else zone.delete_record
    if change(rtype=request["kind"], name=name, content=request["value"]) is False:
        raise ValueError("it has refused the change")


def _change_address(zone: Any, request: dict[str, Any]) -> None:
    name, kind = _spell_name(zone, request, request["name"]), request["kind"]
    others = _list_addresses(zone, name, kind).keys() - {request["value"]}
    if request["action"] == "remove" and not others:
        raise ValueError("the name has no other address")
    _change_record(zone, request, name)
    # We can't test most providers, and one may delete all records of a name.
    if lost := sorted(others - _list_addresses(zone, name, kind).keys()):
        for address in lost:
            zone.create_record(rtype=kind, name=name, content=address)
        raise ValueError(f"it has also deleted {', '.join(lost)}, so look at your records")


def _perform(zone: Any, request: dict[str, Any]) -> list[tuple[str, str, int]]:
    """Do what is requested. For a list, return the records of the first name that has any."""
    if request["action"] == "list":
        for name in request["names"]:
            if found := _list_addresses(zone, _spell_name(zone, request, name), *_KINDS):
                return [(name, address, ttl) for address, ttl in found.items()]
    elif request["kind"] in _KINDS:
        _change_address(zone, request)
    else:
        _change_record(zone, request, request["name"])
    return []


def _describe(error: Exception, options: dict[str, str]) -> str:
    """Return a reason without credentials. Some providers take them as a part of the URL."""
    if isinstance(error, requests.HTTPError) and error.response is not None:
        return f"it answered with the status {error.response.status_code}"
    if isinstance(error, requests.RequestException):
        return f"the request ended with {type(error).__name__}"
    text = str(error) or type(error).__name__
    for value in sorted(filter(None, options.values()), key=len, reverse=True):
        for spelling in (value, quote(value), quote_plus(value), repr(value)[1:-1]):
            text = text.replace(spelling, "***")
    return text


def main() -> None:
    request = json.load(sys.stdin)
    # Some providers print what they send.
    output, sys.stdout = sys.stdout, sys.stderr
    try:
        with _open_zone(request) as zone:
            answer = _perform(zone, request)
    # Each provider raises its own kinds of exceptions.
    except Exception as error:
        output.write(_describe(error, request["options"]))
        sys.exit(1)
    json.dump(answer, output)


if __name__ == "__main__":
    main()
