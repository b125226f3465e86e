"""Add or remove one record at a DNS provider, or list addresses. This runs as its own process.

It reads a request as JSON from stdin, and prints JSON. After a failure, it prints the reason and
exits with an error code. Lexicon's requests have no timeouts, and its log can quote
passwords. So zones.py kills this process if it hangs, and drops its stderr.
"""

from __future__ import annotations

import json
import sys
from typing import Any
from urllib.parse import quote, quote_plus

import requests

from swarm.gateways.certificates import addresses
from swarm.gateways.certificates.addresses import FAILOVER_PROVIDERS, ChangeError, Row
from swarm.gateways.certificates.providers import open_zone


def _perform(request: dict[str, Any]) -> list[list[Row]]:
    """Do what is requested. For a list, return the records of each name."""
    provider, action = request["provider"], request["action"]
    if request.get("kind") != "TXT" and provider not in FAILOVER_PROVIDERS:
        raise ChangeError("we haven't tested its addresses")
    with open_zone(request["zone"], provider, request["options"], request["resolvers"]) as zone:
        if action == "list":
            if request.get("publishes"):
                zone.publish()
            return [addresses.find_addresses(zone, name.rstrip(".")) for name in request["names"]]
        name, kind, value = request["name"].rstrip("."), request["kind"], request["value"]
        if kind == "TXT":
            zone.change_text(name, value, adds=action == "add")
        else:
            change = addresses.add_address if action == "add" else addresses.remove_address
            change(zone, Row(name, kind, value, request["ttl"]))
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
        answer = _perform(request)
    # Each provider raises its own kinds of exceptions.
    except Exception as error:
        output.write(_describe(error, request["options"]))
        sys.exit(ChangeError.EXIT_CODE if isinstance(error, ChangeError) else 1)
    json.dump(answer, output)


if __name__ == "__main__":
    main()
