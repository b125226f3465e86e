"""Changes of addresses through Lexicon's class for DigitalOcean, with a stand-in for its API."""

import io
import json
from contextlib import suppress

import dns.name
import pytest
from lexicon._private.providers.digitalocean import Provider

from swarm.gateways.certificates import dns_change

ADDRESSES = ["192.0.2.1", "192.0.2.2"]


class Zone:
    """The zone a.org, whose own name has two addresses."""

    def __init__(self) -> None:
        self.records = [
            {"id": data, "type": "A", "name": "@", "data": data, "ttl": 60} for data in ADDRESSES
        ]
        self.deletes_all = False

    def answer(self, action="GET", url="/", data=None, query_params=None) -> dict:
        if action == "POST":
            self.records.append(data | {"id": data["data"]})
        elif action == "DELETE":
            kept = [one for one in self.records if not url.endswith(one["id"])]
            self.records = [] if self.deletes_all else kept
        return {"domain_records": self.records}

    def list_rows(self) -> list[tuple]:
        return sorted((one["name"], one["data"], one["ttl"]) for one in self.records)


@pytest.fixture
def zone(monkeypatch) -> Zone:
    made = Zone()
    monkeypatch.setattr(Provider, "_request", made.answer)
    monkeypatch.setattr("dns.resolver.zone_for_name", dns.name.from_text)
    return made


def call(monkeypatch, action: str, **arguments) -> str:
    request = {"provider": "digitalocean", "options": {"auth_token": "key"}, "resolvers": []}
    request |= {"action": action, "zone": "a.org", "name": "a.org.", "kind": "A", "ttl": 60}
    monkeypatch.setattr("sys.stdin", io.StringIO(json.dumps(request | arguments)))
    monkeypatch.setattr("sys.stdout", output := io.StringIO())
    with suppress(SystemExit):
        dns_change.main()
    return output.getvalue()


def test_address_of_the_apex_leaves_and_returns(zone: Zone, monkeypatch) -> None:
    before = zone.list_rows()
    listed = json.loads(call(monkeypatch, "list", names=["a.org."]))
    assert listed == [["a.org.", address, 60] for address in ADDRESSES]
    call(monkeypatch, "remove", value=ADDRESSES[0])
    assert zone.list_rows() == before[1:]
    call(monkeypatch, "add", value=ADDRESSES[0])
    assert zone.list_rows() == before


def test_provider_that_deletes_too_much_is_repaired(zone: Zone, monkeypatch) -> None:
    zone.deletes_all = True
    assert f"also deleted {ADDRESSES[1]}" in call(monkeypatch, "remove", value=ADDRESSES[0])
    assert zone.list_rows() == [("@", ADDRESSES[1], 60)]
