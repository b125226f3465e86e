"""The certificate service's changes to zones, with the real PowerDNS on a loopback address."""

from __future__ import annotations

import base64
import subprocess
from collections.abc import Iterator

import pytest
from lexicon._private.discovery import find_missing_extras, find_providers

from swarm.client.operations.addons.dns_credentials import PROVIDERS
from swarm.gateways.certificates.dns_check import AddressRecord
from swarm.gateways.certificates.orders import DnsError
from swarm.gateways.certificates.zones import ProviderZones
from tests.support.https.name_server import NameServer
from tests.support.needs import needs

pytestmark = [needs("root"), pytest.mark.xdist_group("dns-providers")]
each_provider = pytest.mark.parametrize("provider", ["rfc2136", "powerdns"])


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NameServer]:
    def shell(command: str) -> str:
        return subprocess.check_output(command, shell=True, text=True)

    server = NameServer(shell, str(tmp_path_factory.mktemp("dns")), "127.53.82.1")
    command = server.prepare()
    server.add_zone("a.test", "* CNAME site.b.test", "shop A 192.0.2.1")
    server.add_zone("b.test", "site A 192.0.2.1")
    server.add_zone("foreign.test", "_acme-challenge.shop CNAME shop.b.test", key_name="other")
    nodes = [f"{name} A 90 192.0.2.{number}" for name in ("shop", "*") for number in (1, 2)]
    server.add_zone("c.test", *nodes, "shop AAAA 90 2001:db8::1", "www CNAME shop.c.test")
    with subprocess.Popen(command.split()) as process:
        try:
            server.wait_until_ready()
            yield server
        finally:
            process.kill()


def open_zones(server: NameServer, provider: str, **changed: str) -> ProviderZones:
    return ProviderZones(provider, server.list_options(provider) | changed, [server.address])


@each_provider
async def test_name_and_its_wildcard_share_a_record(server: NameServer, provider: str) -> None:
    zones = open_zones(server, provider)
    records = [await zones.place_record(*one) for one in [("b.test", "-1_"), ("*.b.test", "two")]]
    assert await zones.is_visible(records[0]) is False
    for record in records:
        await zones.add_record(record)
    assert [await zones.is_visible(record) for record in records] == [True, True]
    await zones.remove_record(records[0])
    assert [await zones.is_visible(record) for record in records] == [False, True]
    await zones.remove_record(records[1])
    assert server.list_txt_names("b.test") == []


@each_provider
@pytest.mark.parametrize(
    ("domain", "name"), [("www.c.test", "shop.c.test"), ("a.b.c.test", "*.c.test")]
)
async def test_address_is_withdrawn_and_brought_back(
    server: NameServer, provider: str, domain: str, name: str
) -> None:
    zones = open_zones(server, provider)
    [(target, addresses)] = await zones.resolve([domain])
    records = sorted(await zones.list_addresses(target))
    first, second = (AddressRecord("c.test", name, f"192.0.2.{n}", 90) for n in (1, 2))
    assert records[:2] == [first, second]
    assert addresses == {record.address for record in records}
    await zones.remove_address(first)
    assert server.list_addresses("c.test", name) == addresses - {first.address}
    with pytest.raises(DnsError, match="no other address"):
        await zones.remove_address(second)
    await zones.add_address(first)
    assert sorted(await zones.list_addresses(target)) == records


async def test_alias_is_followed_unless_it_leads_to_a_site(server: NameServer) -> None:
    zones = open_zones(server, "rfc2136")
    delegated = await zones.place_record("shop.foreign.test", "value")
    assert (delegated.zone, delegated.name) == ("b.test", "shop.b.test.")
    own = await zones.place_record("*.a.test", "value")
    assert (own.zone, own.name) == ("a.test", "_acme-challenge.a.test.")


async def test_record_below_a_wildcard_address_is_avoided(server: NameServer) -> None:
    zones = open_zones(server, "rfc2136")
    hidden = [await zones.would_hide(name) for name in ("x.a.test", "*.a.test", "site.b.test")]
    assert hidden == [True, False, False]


async def test_foreign_zone_is_refused(server: NameServer) -> None:
    zones = open_zones(server, "rfc2136")
    with pytest.raises(DnsError, match=r"can't change the zone foreign\.test"):
        await zones.add_record(await zones.place_record("foreign.test", "value"))
    with pytest.raises(DnsError, match="Can't find the DNS zone"):
        await zones.place_record("unknown.test", "value")


@each_provider
@pytest.mark.parametrize("key", [base64.b64encode(b"wrong" * 6).decode(), "wrong\nd3Jvbm"])
async def test_error_never_quotes_the_key(server: NameServer, provider: str, key: str) -> None:
    zones = open_zones(server, provider, key_secret=key, auth_token=key)
    with pytest.raises(DnsError, match="Check DNS_CREDENTIALS") as raised:
        await zones.add_record(await zones.place_record("b.test", "value"))
    print(raised.value)
    assert "d3Jvbm" not in str(raised.value)


def test_providers_are_those_that_the_image_can_use():
    usable = {name for name in find_providers() if not find_missing_extras(name)}
    assert set(PROVIDERS) == usable - {"auto", "ddns"} | {"rfc2136"}
