"""Tests for the answers that tasks get from the router's DNS server."""

import random
import socket

import dns.asyncquery
import dns.flags
import dns.message
import dns.rcode
import pytest

from swarm import api
from swarm.worker.core.network.facts import DNS_ADDRESS
from swarm.worker.core.network.names import NameTable
from swarm.worker.network import dns_server
from swarm.worker.network.dns_server import QUESTIONS_PER_TASK_MAX, DnsServer, read_upstreams

PREFIXES = {"front": "10.0.1", "back": "10.0.2", "local": "10.213.0"}
# Tasks on these networks ask from these addresses. The network `back` is internal.
FRONT, BACK, BOTH, LOCAL = "10.0.1.251", "10.0.2.252", "10.0.1.253", "10.213.0.254"


def build_addresses(networks, host):
    return [
        api.NetworkAddress(network_id=name, address=f"{PREFIXES[name]}.{host}/24")
        for name in networks
    ]


def build_service(name, networks, virtual, ready=(), starting=(), aliases=()):
    """Return a service. The numbers are the last bytes of its addresses and of its tasks'."""
    return api.IngressService(
        service_id=name,
        service_name=name,
        each_task=virtual is None,
        addresses=build_addresses(networks, virtual) if virtual else (),
        networks=[
            api.NetworkReference(
                network_id=each, network_name=each, aliases=aliases if each == "front" else ()
            )
            for each in networks
        ],
        backends=[
            api.IngressBackend(
                task_id=f"t{host}",
                slot=slot,
                alias=f"shop-{name}-{slot}",
                ready=host in ready,
                addresses=build_addresses(networks, host),
            )
            for slot, host in enumerate([*ready, *starting], 1)
        ],
    )


@pytest.fixture
def table():
    table = NameTable()
    table.set_networks(
        api.Network(id=name, spec={"annotations": {"name": name}, "internal": name == "back"})
        for name in ("front", "back")
    )
    services = [
        build_service("web", ["front", "back"], 2, [11, 12], [13], aliases=["www", "Site"]),
        build_service("db", ["back"], 3, [21]),
        build_service("many", ["front"], None, [31, 32], [33], aliases=["site"]),
    ]
    table.update_services(services, complete=True)
    for host, networks in enumerate([["front"], ["back"], ["front", "back"], ["local"]], 251):
        table.set_task(f"t{host}", build_addresses(networks, host))
    return table


async def look_up(table, sender, name, kind="A", servers=list):
    """Return the sorted records of the answer, or the name of its error code."""
    query = dns.message.make_query(name, kind)
    answer = await DnsServer(table, servers).answer(query.to_wire(), sender)
    records = sorted(row.to_text() for rows in answer.answer for row in rows)
    return dns.rcode.to_text(answer.rcode()) if answer.rcode() else records


@pytest.mark.parametrize(
    ("sender", "name", "expected"),
    [
        (FRONT, "WEB", ["10.0.1.2"]),
        (FRONT, "www.front", ["10.0.1.2"]),
        (FRONT, "tasks.web", ["10.0.1.11", "10.0.1.12"]),
        (FRONT, "web.2.t12", ["10.0.1.12"]),
        (FRONT, "web.3.t13", "NXDOMAIN"),
        (FRONT, "shop-web-2", ["10.0.1.12"]),
        (FRONT, "shop-web-3", "NXDOMAIN"),
        (FRONT, "shop-db-1", "NXDOMAIN"),
        (FRONT, "many", ["10.0.1.31", "10.0.1.32"]),
        (FRONT, "site", ["10.0.1.2", "10.0.1.31", "10.0.1.32"]),
        (FRONT, "db", "NXDOMAIN"),
        (FRONT, "web.back", "NXDOMAIN"),
        (BACK, "www", "NXDOMAIN"),
        (BOTH, "web", ["10.0.2.2"]),
        (BOTH, "web.front", ["10.0.1.2"]),
        (BOTH, "tasks.db.back", ["10.0.2.21"]),
        (LOCAL, "web", "NXDOMAIN"),
        ("10.0.1.99", "web", "REFUSED"),
    ],
)
async def test_task_sees_ready_names_of_its_networks_only(table, sender, name, expected):
    assert await look_up(table, sender, name) == expected


async def test_ipv6_query_for_a_service_gets_an_empty_answer(table):
    assert await look_up(table, FRONT, "web", "AAAA") == []


async def test_address_leads_to_task_name_on_shared_network(table):
    assert await look_up(table, BACK, "21.2.0.10.in-addr.arpa", "PTR") == ["db.1.t21.back."]
    assert await look_up(table, FRONT, "21.2.0.10.in-addr.arpa", "PTR") == "NXDOMAIN"


async def test_changed_or_removed_service_loses_its_old_names(table):
    table.update_services([build_service("web", ["front"], 2, [12])], complete=False)
    assert await look_up(table, BOTH, "tasks.web") == ["10.0.1.12"]
    assert await look_up(table, BOTH, "site") == ["10.0.1.31", "10.0.1.32"]
    table.update_services([api.IngressService(service_id="web")], complete=False)
    assert await look_up(table, BOTH, "web") == "NXDOMAIN"
    table.update_services([], complete=True)
    assert not table._records


@pytest.mark.parametrize("edns", [None, 0])
async def test_large_answer_is_truncated_except_over_tcp(table, edns):
    """Old Alpine resolvers use the truncated answer, while others retry over TCP."""
    table.update_services([build_service("db", ["back"], 3, range(10, 210))], complete=False)
    table.set_task("test", [api.NetworkAddress(network_id="back", address="127.0.0.1/8")])
    tcp, udp = socket.socket(), socket.socket(type=socket.SOCK_DGRAM)
    server = DnsServer(table, list)
    await server.start({tcp.type: tcp, udp.type: udp}.get, ("127.0.0.1", 0))
    try:
        query = dns.message.make_query("tasks.db", "A", use_edns=edns)
        short = await dns.asyncquery.udp(query, "127.0.0.1", 5, udp.getsockname()[1])
        whole = await dns.asyncquery.tcp(query, "127.0.0.1", 5, tcp.getsockname()[1])
    finally:
        await server.close()
    assert short.flags & dns.flags.TC
    assert len(short.answer[0]) > 10
    assert not whole.flags & dns.flags.TC
    assert len(whole.answer[0]) == 200


async def test_malformed_query_does_no_harm(table):
    rng = random.Random(7)
    server = DnsServer(table, list)
    queries = [
        dns.message.make_query(name, kind, use_edns=edns).to_wire()
        for name in ("web.front", "tasks.db", "x")
        for kind in ("A", "ANY", "AXFR")
        for edns in (None, 0)
    ]
    for _ in range(3000):
        wire = bytearray(rng.choice(queries))
        for _ in range(rng.randint(0, 5)):
            wire[rng.randrange(len(wire))] = rng.randrange(256)
        del wire[rng.choice((len(wire), rng.randrange(len(wire)))) :]
        answer = await server.answer(bytes(wire), BOTH)
        assert answer is None or answer.to_wire(max_size=answer.request_payload or 512)


async def test_flood_from_one_task_leaves_room_for_others(table):
    server = DnsServer(table, lambda: ["127.0.0.2"])
    query = dns.message.make_query("example.com", "A").to_wire()
    for sender in [FRONT] * 2 * QUESTIONS_PER_TASK_MAX + [BOTH]:
        server.datagram_received(query, (sender, 9))
    assert len(server._answering) == QUESTIONS_PER_TASK_MAX + 1
    await server.close()
    assert not server._open_questions_by_sender


async def test_name_servers_added_later_are_used(table, tmp_path, monkeypatch):
    monkeypatch.setattr(dns_server, "UPSTREAM_TIMEOUT_S", 0.01)
    file = tmp_path / "resolv.conf"
    server = DnsServer(table, lambda: read_upstreams(file))
    query = dns.message.make_query("example.com", "A").to_wire()
    assert (await server.answer(query, FRONT)).rcode() == dns.rcode.NXDOMAIN
    file.write_text("nameserver 127.0.0.2\n")  # No DNS server listens on this address.
    assert (await server.answer(query, FRONT)).rcode() == dns.rcode.SERVFAIL


@pytest.fixture
def find_upstreams(table, monkeypatch):
    """Return a function that lists the servers to which a task's query is forwarded."""

    async def find(sender):
        asked = []

        async def ask(query, server, **__):
            asked.append(server)
            return dns.message.make_response(query), False

        monkeypatch.setattr(dns.asyncquery, "udp_with_fallback", ask)
        await look_up(table, sender, "example.com", servers=lambda: ["127.0.0.2"])
        return asked

    return find


async def test_query_of_internal_task_never_leaves_the_node(find_upstreams):
    for sender in (FRONT, BOTH, LOCAL):
        assert await find_upstreams(sender) == ["127.0.0.2"]
    assert await find_upstreams(BACK) == []


async def test_container_uses_its_own_name_servers(table, find_upstreams):
    table.set_task("newer", build_addresses(["front"], 251), [DNS_ADDRESS, "10.9.9.9"])
    table.set_task("t251", [])
    assert await find_upstreams(FRONT) == ["10.9.9.9"]
    table.set_task("newer", [])
    assert await find_upstreams(FRONT) == []


async def test_name_server_that_hangs_up_is_skipped(table, monkeypatch):
    query = dns.message.make_query("example.com", "A")

    async def ask(_, server, **__):
        if server == "127.0.0.2":
            raise EOFError("EOF")  # The answer was too long for UDP, and the server refuses TCP.
        return dns.message.make_response(query), False

    monkeypatch.setattr(dns.asyncquery, "udp_with_fallback", ask)
    server = DnsServer(table, lambda: ["127.0.0.2", "127.0.0.3"])
    assert (await server.answer(query.to_wire(), FRONT)).rcode() == dns.rcode.NOERROR


def test_only_ip_addresses_are_used_as_upstreams(tmp_path):
    file = tmp_path / "resolv.conf"
    file.write_text("search x\nnameserver 10.0.0.1\nnameserver dns.example\nnameserver ::1\n")
    assert read_upstreams(file) == ["10.0.0.1", "::1"]


async def test_link_is_a_name_only_for_its_own_task(table):
    links = ["Web:Shop", "db:sql", "web:many", "absent:www"]
    front = api.NetworkReference(network_id="front", links=links)
    table.set_task("t251", build_addresses(["front"], 251), networks=[front])
    for name in ("shop", "many", "www"):
        assert await look_up(table, FRONT, name) == ["10.0.1.2"]
    assert await look_up(table, FRONT, "sql") == "NXDOMAIN"  # db is on another network
    assert await look_up(table, BOTH, "shop") == "NXDOMAIN"


async def test_own_names_lead_to_the_task_and_its_peers(table):
    front = api.NetworkReference(network_id="front", aliases=["WWW"])
    own_names = ["web", "shop-web-4"]
    table.set_task("t251", build_addresses(["front"], 251), networks=[front], own_names=own_names)
    assert await look_up(table, FRONT, "shop-web-4") == [FRONT]
    peers = ["10.0.1.11", "10.0.1.12"]
    for name in ("web", "www", "web.front"):
        assert await look_up(table, FRONT, name) == sorted([FRONT, *peers])
    assert await look_up(table, FRONT, "tasks.web") == peers
    assert await look_up(table, BOTH, "www") == ["10.0.1.2"]


async def test_alias_of_a_service_wins_over_that_of_its_task(table):
    web = build_service("web", ["front"], 2, [11], aliases=["shop-web-1"])
    table.update_services([web], complete=False)
    assert await look_up(table, FRONT, "shop-web-1") == ["10.0.1.2"]


def test_dockers_dns_address_is_no_upstream_server(table):
    table.set_task("t251", build_addresses(["front"], 251), ["127.0.0.11", "192.0.2.1"])
    assert table.find_asker(FRONT).nameservers == ("192.0.2.1",)
