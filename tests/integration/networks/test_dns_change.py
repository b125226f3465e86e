"""Each provider that DNS_FAILOVER allows, with Lexicon's real class and a stand-in for its API."""

import pytest

from swarm.gateways.certificates import addresses
from swarm.gateways.certificates.addresses import Row
from swarm.gateways.certificates.dns_check import AddressRecord
from swarm.gateways.certificates.orders import DnsError
from swarm.gateways.certificates.zones import ProviderZones
from swarm.model.networks.dns_providers import FAILOVER_PROVIDERS
from tests.support.https.dns_apis import API_BY_PROVIDER, ZONE, Api, LocalZones, connect

SHOP, WILDCARD = f"shop.{ZONE}", f"*.{ZONE}"
IPV4 = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
MAIL = Row(ZONE, "MX", f"mail.{ZONE}.", 900)
FIRST = AddressRecord(ZONE, SHOP, IPV4[0], 60)
each_provider = pytest.mark.parametrize("provider", API_BY_PROVIDER)


@pytest.fixture
def start(monkeypatch):
    def start(provider: str, *more: Row, ttl: int = 60) -> tuple[Api, LocalZones]:
        rows = [MAIL, Row(f"n1.{SHOP}", "A", IPV4[0], 900), *more]
        for name in (ZONE, SHOP, f"www.{SHOP}", WILDCARD):
            rows += [Row(name, "A", address, ttl) for address in IPV4]
            rows += [Row(name, "AAAA", f"2001:DB8:0::{number}", 300) for number in (1, 2)]
        api = API_BY_PROVIDER.get(provider, Api)(rows)
        return api, connect(monkeypatch, provider, api)

    return start


def to_row(record: AddressRecord) -> Row:
    return Row(record.name, record.kind, record.address, record.ttl)


def test_each_allowed_provider_is_tested() -> None:
    # tests/extended/https/test_dns_providers.py has a real server for RFC 2136.
    assert {*API_BY_PROVIDER, "rfc2136"} == set(FAILOVER_PROVIDERS)
    assert addresses.FAILOVER_PROVIDERS == FAILOVER_PROVIDERS


@each_provider
@pytest.mark.parametrize(
    ("domain", "name"),
    [(ZONE, ZONE), (SHOP, SHOP), (WILDCARD, WILDCARD), (f"a.b.{ZONE}", WILDCARD)],
)
async def test_only_the_meant_record_leaves_and_returns(start, provider, domain, name) -> None:
    api, zones = start(provider)
    before, records = api.list_served(), await zones.list_addresses(domain)
    assert set(map(to_row, records)) == {r for r in before if r.name == name and r != MAIL}
    for record in (records[0], records[-1]):
        # A replica that takes over repeats a change.
        for _ in range(2):
            await zones.remove_address(record)
            assert api.list_served() == before - {to_row(record)}
        for _ in range(2):
            await zones.add_address(record)
            assert (api.list_served(), len(api.row_by_id)) == (before, len(before))


@each_provider
async def test_last_address_stays(start, provider: str) -> None:
    api, zones = start(provider)
    for address in IPV4[1:]:
        await zones.remove_address(FIRST._replace(address=address))
    with pytest.raises(DnsError, match="no other address"):
        await zones.remove_address(FIRST)
    assert to_row(FIRST) in api.list_served()


@each_provider
async def test_default_ttl_is_kept(start, provider: str) -> None:
    api, zones = start(provider, ttl=API_BY_PROVIDER[provider].default_ttl)
    before, [record, *_] = api.list_served(), await zones.list_addresses(SHOP)
    await zones.remove_address(record)
    await zones.add_address(record)
    assert api.list_served() == before


@each_provider
async def test_ttl_that_the_user_has_changed_is_kept(start, provider: str) -> None:
    api, zones = start(provider, ttl=120)
    before = api.list_served()
    await zones.remove_address(FIRST)
    assert api.list_served() < before
    await zones.add_address(FIRST)
    assert api.list_served() == before


@each_provider
async def test_refusal_is_reported(start, provider: str) -> None:
    api, zones = start(provider)
    api.is_read_only = True
    with pytest.raises(DnsError, match="403"):
        await zones.remove_address(FIRST)
    with pytest.raises(DnsError, match="403"):
        await zones.add_address(FIRST._replace(address="192.0.2.4"))


@each_provider
async def test_change_without_effect_is_reported(start, provider: str) -> None:
    api, zones = start(provider)
    before = dict(api.row_by_id)
    api.after_write = lambda: setattr(api, "row_by_id", dict(before))
    with pytest.raises(DnsError, match="still lists"):
        await zones.remove_address(FIRST)
    with pytest.raises(DnsError, match="doesn't list"):
        await zones.add_address(FIRST._replace(address="192.0.2.4"))


@pytest.mark.parametrize("provider", sorted(API_BY_PROVIDER.keys() - {"hetzner", "ovh"}))
async def test_loss_of_any_other_record_is_reported(start, provider: str) -> None:
    api, zones = start(provider)
    api.after_write = lambda: api.drop(MAIL.__eq__)
    with pytest.raises(DnsError, match=f"It had {ZONE} 900 MX {MAIL.value}$"):
        await zones.remove_address(FIRST)
    api.after_write = lambda: api.drop(lambda row: row.name != SHOP)
    with pytest.raises(DnsError, match=r"and 11 more$"):
        await zones.add_address(FIRST)


async def test_serial_challenge_and_new_record_are_no_loss(start) -> None:
    passing = Row(ZONE, "SOA", "1", 60), Row(f"_acme-challenge.{SHOP}", "TXT", "x", 60)
    api, zones = start("cloudflare", *passing)
    api.after_write = lambda: (api.drop(passing.__contains__), api.create(SHOP, "TXT", "new", 60))
    await zones.remove_address(FIRST)
    assert to_row(FIRST) not in api.list_served()


async def test_records_with_different_ttls_keep_theirs(start) -> None:
    api, zones = start("cloudflare", Row(SHOP, "A", "192.0.2.9", 30))
    before = api.list_served()
    await zones.remove_address(FIRST)
    await zones.add_address(FIRST)
    assert api.list_served() == before


async def test_interrupted_change_at_ovh_is_published_later(start) -> None:
    api, zones = start("ovh")
    api.after_write = lambda: setattr(api, "is_read_only", True)
    with pytest.raises(DnsError, match="403"):
        await zones.remove_address(FIRST)
    api.is_read_only = False
    await zones.find_addresses([SHOP])
    assert to_row(FIRST) in api.list_served()
    await zones.list_addresses(SHOP)
    assert to_row(FIRST) not in api.list_served()


async def test_disabled_record_is_no_address(start) -> None:
    api, zones = start("powerdns")
    api.disabled = frozenset(IPV4[1:])
    with pytest.raises(DnsError, match="no other address"):
        await zones.remove_address(FIRST)
    with pytest.raises(DnsError, match="is disabled"):
        await zones.add_address(FIRST._replace(address=IPV4[1]))


async def test_alias_is_followed_inside_its_zone(start) -> None:
    target_by_part = {"in": SHOP, "out": "example.org", "loop": f"loop.{ZONE}"}
    aliases = [Row(f"{part}.{ZONE}", "A", f"{name}.", 0) for part, name in target_by_part.items()]
    _, zones = start("route53", Row(aliases[0].name, "TXT", '"x"', 60), *aliases)
    found = await zones.find_addresses([row.name for row in aliases])
    assert [*found.values()] == [await zones.list_addresses(SHOP), [], []]


async def test_many_names_share_one_listing(start) -> None:
    api, zones = start("digitalocean")
    await zones.list_addresses(SHOP)
    per_listing, names = api.requests, [f"{number}.{ZONE}" for number in range(40)]
    found = await zones.find_addresses([*names, "example.org"])
    assert {found[name][0].name for name in names} == {WILDCARD}
    assert (api.requests, str(found["example.org"])) == (3 * per_listing, "It has no zone.")


async def test_untested_provider_gets_no_request() -> None:
    zones = ProviderZones("namecheap", {}, [])
    assert not zones.may_change_addresses
    for change in (zones.remove_address, zones.add_address):
        with pytest.raises(DnsError, match=r"because we haven't tested its addresses\.$"):
            await change(FIRST)
