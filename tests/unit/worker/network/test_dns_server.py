"""Tests for the answers that tasks get from the router's DNS server."""

import asyncio
import socket
import struct
from contextlib import ExitStack, asynccontextmanager

import dns.asyncquery
import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm import api
from swarm.model import limits
from swarm.model.stacks.stacks import COMPOSE_LABEL, STACK_LABEL
from swarm.worker.core.network.facts import DNS_ADDRESS
from swarm.worker.core.network.names import Asker, NameTable
from swarm.worker.network import dns_messages, dns_upstreams
from swarm.worker.network.dns_server import DnsServer, answer_locally
from swarm.worker.network.dns_upstreams import Upstreams, read_upstreams
from tests.support.agent.routes import RouteFeed, build_routes

PREFIXES = {"front": "10.0.1", "back": "10.0.2", "local": "10.213.0"}
# Tasks on these networks ask from these addresses. The network `back` is internal.
FRONT, BACK, BOTH, LOCAL = "10.0.1.251", "10.0.2.252", "10.0.1.253", "10.213.0.254"
GREEDY = Asker("greedy", [api.NetworkAddress(network_id="front", address="127.0.0.2/8")])


def build_addresses(networks, host):
    return [
        api.NetworkAddress(network_id=name, address=f"{PREFIXES[name]}.{host}/24")
        for name in networks
    ]


def build_service(name, networks, virtual, ready=(), starting=(), aliases=(), **fields):
    """Return a service. The numbers are the last bytes of its addresses and of its tasks'."""
    return build_routes(
        name,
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
        **fields,
    )


@pytest.fixture
def table():
    table = NameTable()
    table.feed = RouteFeed(table.apply_changes)
    networks = (
        api.Network(id=name, spec={"annotations": {"name": name}, "internal": name == "back"})
        for name in ("front", "back")
    )
    services = [
        build_service("web", ["front", "back"], 2, [11, 12], [13], aliases=["www", "Site"]),
        build_service("db", ["back"], 3, [21]),
        build_service("many", ["front"], None, [31, 32], [33], aliases=["site"]),
    ]
    table.feed.send(*services, networks=networks)
    for host, networks in enumerate([["front"], ["back"], ["front", "back"], ["local"]], 251):
        table.set_asker(Asker(f"t{host}", build_addresses(networks, host)))
    return table


def look_up(table, sender, name, kind="A"):
    """Return the sorted records of the answer, or the name of its error code.

    A name that the server would forward counts as NXDOMAIN.
    """
    query = dns.message.make_query(name, kind)
    wire = answer_locally(table, dns_messages.parse_query(query.to_wire()), sender, 512)
    if wire is None:
        return "NXDOMAIN"
    answer = dns.message.from_wire(wire)
    assert query.is_response(answer)
    records = sorted(row.to_text() for rows in answer.answer for row in rows)
    return dns.rcode.to_text(answer.rcode()) if answer.rcode() else records


def bind_pair():
    """Return a UDP socket and a listening TCP socket with the same port."""
    while True:
        with ExitStack() as undo:
            tcp = undo.enter_context(socket.create_server(("127.0.0.1", 0)))
            udp = undo.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            try:
                udp.bind(tcp.getsockname())
            except OSError:
                continue
            undo.pop_all()
        udp.setblocking(False)
        tcp.setblocking(False)
        return udp, tcp


def create_socket(_task_id, family, kind):
    return socket.socket(family, kind)


@asynccontextmanager
async def serve(table, servers=list, network="front", nameservers=()):
    """Run a server for a task that has the address 127.0.0.1, and yield the server's port."""
    address = api.NetworkAddress(network_id=network, address="127.0.0.1/8")
    table.set_asker(Asker("test", [address], nameservers=nameservers))
    udp, tcp = bind_pair()
    server = DnsServer(udp, tcp, lambda: table, Upstreams(create_socket, servers))
    try:
        yield udp.getsockname()[1]
    finally:
        await server.close()


async def ask(port, name, transport=dns.asyncquery.udp, edns=None):
    return await transport(dns.message.make_query(name, "A", use_edns=edns), "127.0.0.1", 30, port)


@pytest.fixture
async def upstream(monkeypatch):
    """Run a name server on 127.0.0.1 that has 200 addresses for tasks.big.front."""
    outside = NameTable()
    front = api.Network(id="front", spec={"annotations": {"name": "front"}})
    big = build_service("big", ["front"], 3, range(10, 210))
    RouteFeed(outside.apply_changes).send(big, networks=[front])
    async with serve(outside) as port:
        monkeypatch.setattr(dns_upstreams, "UPSTREAM_PORT", port)
        yield port


@pytest.mark.parametrize(
    ("sender", "name", "expected"),
    [
        (FRONT, "WEB", ["10.0.1.2"]),
        (FRONT, "www.front", ["10.0.1.2"]),
        (FRONT, "tasks.web", ["10.0.1.11", "10.0.1.12"]),
        (FRONT, "web.2.t12", ["10.0.1.12"]),
        (FRONT, "web.3.t13", ["10.0.1.13"]),
        (FRONT, "shop-web-2", ["10.0.1.12"]),
        (FRONT, "shop-web-4", "NXDOMAIN"),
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
def test_task_sees_the_names_of_its_networks_only(table, sender, name, expected):
    assert look_up(table, sender, name) == expected


def test_ipv6_query_for_a_service_gets_an_empty_answer(table):
    assert look_up(table, FRONT, "web", "AAAA") == []


def test_address_leads_to_task_name_on_shared_network(table):
    assert look_up(table, BACK, "21.2.0.10.in-addr.arpa", "PTR") == ["db.1.t21.back."]
    assert look_up(table, FRONT, "21.2.0.10.in-addr.arpa", "PTR") == "NXDOMAIN"


def test_changed_or_removed_service_loses_its_old_names(table):
    table.feed.send(build_service("web", ["front"], 2, [12]))
    assert look_up(table, BOTH, "tasks.web") == ["10.0.1.12"]
    assert look_up(table, BOTH, "site") == ["10.0.1.31", "10.0.1.32"]
    table.feed.send(removed_service_ids=["web"])
    assert look_up(table, BOTH, "web") == "NXDOMAIN"
    table.feed.send(complete=True)
    assert not table._service_ids_by_name
    assert not table._tasks_by_name._tasks_by_key


@pytest.mark.parametrize("name", ["tasks.db", "tasks.big.front"], ids=["own", "forwarded"])
async def test_large_answer_is_truncated_except_over_tcp(table, upstream, name):
    """Old Alpine resolvers use the truncated answer, while others retry over TCP."""
    table.feed.send(build_service("db", ["front"], 3, range(10, 210)))
    async with serve(table, lambda: ["127.0.0.1"]) as port:
        short, longer = await ask(port, name), await ask(port, name, edns=0)
        whole = await ask(port, name, dns.asyncquery.tcp)
    assert short.flags & longer.flags & dns.flags.TC
    assert 10 < len(short.answer[0]) < len(longer.answer[0])
    assert len(short.wire) <= 512
    assert not whole.flags & dns.flags.TC
    assert len(whole.answer[0]) == 200


def test_addresses_come_in_changing_order():
    query = dns_messages.parse_query(dns.message.make_query("tasks.web", "A").to_wire())
    addresses = [f"10.0.1.{host}" for host in range(25)]
    assert dns_messages.build_answer(query, 0, addresses) != dns_messages.build_answer(
        query, 0, addresses
    )


def damage(wire):
    """Return a strategy that changes some bytes of a message, and cuts off its end."""

    def apply(byte_by_offset, length):
        return bytes(byte_by_offset.get(at, byte) for at, byte in enumerate(wire))[:length]

    offsets = st.integers(0, len(wire))
    changes = st.dictionaries(offsets, st.integers(0, 255), max_size=5)
    return st.builds(apply, changes, st.none() | offsets)


QUERY = dns.message.make_query("tasks.db.example", "A", use_edns=0, id=1)
ANSWER = dns.message.make_response(QUERY)
ANSWER.answer.append(
    dns.rrset.from_text_list("tasks.db.example.", 5, "IN", "A", [f"1.1.1.{n}" for n in range(40)])
)


@given(damage(QUERY.to_wire()))
def test_damaged_query_is_dropped_or_gets_a_valid_answer(wire):
    if query := dns_messages.parse_query(wire):
        answer = dns_messages.build_answer(query, dns.rcode.NXDOMAIN)
        assert query.is_response(dns.message.from_wire(answer))


@given(damage(ANSWER.to_wire(want_shuffle=False)))
def test_damaged_answer_is_dropped_or_shortened(wire):
    query = dns_messages.parse_query(QUERY.to_wire())
    if dns_messages.parse_answer_head(query, wire):
        assert len(dns_messages.shorten_answer(query, wire, 512)) <= 512


@pytest.mark.parametrize("questions", [2, 10_000])
async def test_query_with_many_questions_ends_the_connection(table, questions):
    query = struct.pack("!6H", 1, 0x100, questions, 0, 0, 0) + b"\1a" * 120 + b"\0\0\1\0\1"
    query += b"\xc0\x0c\0\1\0\1" * (questions - 1)
    assert dns_messages.parse_query(query) is None
    async with serve(table) as port:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        # The server doesn't even wait for the bytes of a query that is too large.
        is_large = len(query) > limits.DNS_QUERY_BYTES_MAX
        writer.write(len(query).to_bytes(2) + (b"" if is_large else query))
        assert await reader.read() == b""
        writer.close()


async def test_open_queries_of_one_task_leave_room_for_others(table, upstream, monkeypatch):
    monkeypatch.setattr(limits, "OPEN_DNS_QUERIES_PER_TASK_MAX", 1)
    table.set_asker(GREEDY)
    async with serve(table, lambda: ["127.0.0.1"]) as port:
        source = ("127.0.0.2", 0)
        _, first = await asyncio.open_connection("127.0.0.1", port, local_addr=source)
        reader, second = await asyncio.open_connection("127.0.0.1", port, local_addr=source)
        assert await reader.read() == b""
        assert (await ask(port, "big.front")).answer
        first.close()
        second.close()


async def test_only_the_task_that_used_its_time_is_ignored(table, monkeypatch):
    monkeypatch.setattr(limits, "DNS_SECONDS_PER_TASK", limits.Rate(per_s=1e-12, burst=0))
    table.set_asker(GREEDY)
    async with serve(table) as port:
        with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as greedy:
            greedy.bind(("127.0.0.2", 0))
            for _ in range(2):
                greedy.sendto(dns.message.make_query("web", "A").to_wire(), ("127.0.0.1", port))
            assert (await ask(port, "web")).answer
            assert greedy.recv(512)
            with pytest.raises(BlockingIOError):
                greedy.recv(512)


async def test_name_servers_added_later_are_used(table, upstream, tmp_path):
    file = tmp_path / "resolv.conf"
    async with serve(table, lambda: read_upstreams(file)) as port:
        assert (await ask(port, "big.front")).rcode() == dns.rcode.NXDOMAIN
        file.write_text("nameserver 127.0.0.2\n")  # No DNS server listens on this address.
        assert (await ask(port, "big.front")).rcode() == dns.rcode.SERVFAIL
        file.write_text("nameserver 127.0.0.2\nnameserver 127.0.0.1\n")
        assert (await ask(port, "big.front")).answer


@pytest.mark.parametrize("network", ["front", "local", "back"])
async def test_query_of_internal_task_never_leaves_the_node(table, upstream, network):
    async with serve(table, lambda: ["127.0.0.1"], network) as port:
        assert bool((await ask(port, "big.front")).answer) == (network != "back")


@pytest.fixture
def first_server(upstream):
    """Yield the socket of a second name server, on 127.0.0.2. The test has to answer for it."""
    with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as server:
        server.bind(("127.0.0.2", upstream))
        yield server


async def answer_next(server, name, code):
    """Wait until the server is asked for this name, and answer with an error code."""
    while True:
        wire, client = await asyncio.get_running_loop().sock_recvfrom(server, 512)
        if dns_messages.name_of(query := dns.message.from_wire(wire)) == name:
            server.sendto(dns_messages.build_answer(query, code), client)
            return


@pytest.mark.parametrize("code", ["SERVFAIL", "REFUSED", "NOTIMP", "NXDOMAIN"])
async def test_next_server_is_asked_after_a_failure(table, first_server, code):
    async with serve(table, nameservers=["127.0.0.2", "127.0.0.1"]) as port:
        failing = answer_next(first_server, "big.front", dns.rcode.from_text(code))
        answer, _ = await asyncio.gather(ask(port, "big.front"), failing)
    assert bool(answer.answer) == (code != "NXDOMAIN")


async def test_silent_server_comes_last_until_it_answers(monkeypatch):
    asked, silent, probed = [], {"first"}, asyncio.Event()

    async def ask_server(_self, query, server, _kind=None):
        if is_probe := query is not QUERY:
            await probed.wait()
        else:
            asked.append(server.address)
        if server.address in silent and not is_probe:
            raise TimeoutError
        return b"", ANSWER

    monkeypatch.setattr(Upstreams, "_ask_server", ask_server)
    upstreams = Upstreams(create_socket, lambda: ["first", "second"])
    for _ in range(2):
        await upstreams.forward_query(GREEDY, QUERY)
    silent.clear()
    probed.set()
    await upstreams._probes.wait()
    await upstreams.forward_query(GREEDY, QUERY)
    assert asked == ["first", "second", "second", "first"]


def test_address_stays_with_the_task_that_took_it_over(table):
    table.set_asker(Asker("newer", build_addresses(["front"], 251)))
    table.set_asker(Asker("t251", []))
    assert table.find_asker(FRONT).task_id == "newer"
    table.set_asker(Asker("newer", []))
    assert table.find_asker(FRONT) is None


def test_only_ip_addresses_are_used_as_upstreams(tmp_path):
    file = tmp_path / "resolv.conf"
    file.write_text("search x\nnameserver 10.0.0.1\nnameserver dns.example\nnameserver ::1\n")
    assert read_upstreams(file) == ["10.0.0.1", "::1"]


def set_front_task(table, spec):
    """Make the task at FRONT the fourth replica of a service."""
    task = api.Task(id="t251", service_name="web", slot=4)
    table.set_asker(Asker.of_task(task, spec, build_addresses(["front"], 251)))


def test_link_is_a_name_only_for_its_own_task(table):
    links = ["Web:Shop", "db:sql", "web:many", "absent:www"]
    front = api.NetworkReference(network_id="front", links=links)
    set_front_task(table, api.ServiceSpec(task={"networks": [front]}))
    for name in ("shop", "many", "www"):
        assert look_up(table, FRONT, name) == ["10.0.1.2"]
    assert look_up(table, FRONT, "sql") == "NXDOMAIN"  # db is on another network
    assert look_up(table, BOTH, "shop") == "NXDOMAIN"


def test_own_names_lead_to_the_task_and_its_peers(table):
    front = api.NetworkReference(network_id="front", aliases=["WWW"])
    annotations = {"name": "shop_web", "labels": {COMPOSE_LABEL: "true", STACK_LABEL: "shop"}}
    web = build_service("web", ["front"], 2, [11, 12], aliases=["www"], stack="shop")
    web.services[0].public_aliases.add(network_id="front", name="www")
    table.feed.send(web)
    spec = api.ServiceSpec(annotations=annotations, replicated={}, task={"networks": [front]})
    set_front_task(table, spec)
    assert look_up(table, FRONT, "shop-web-4") == [FRONT]
    peers = ["10.0.1.11", "10.0.1.12"]
    for name in ("web", "www", "web.front"):
        assert look_up(table, FRONT, name) == sorted([FRONT, *peers])
    assert look_up(table, FRONT, "tasks.web") == peers
    assert look_up(table, BOTH, "www") == ["10.0.1.2"]


def test_alias_of_a_service_wins_over_that_of_its_task(table):
    web = build_service("web", ["front"], 2, [11], aliases=["shop-web-1"])
    table.feed.send(web)
    assert look_up(table, FRONT, "shop-web-1") == ["10.0.1.2"]


def test_dockers_dns_address_is_no_upstream_server(table):
    spec = api.ServiceSpec()
    spec.task.container.dns.nameservers.extend(["127.0.0.11", DNS_ADDRESS, "192.0.2.1"])
    set_front_task(table, spec)
    assert table.find_asker(FRONT).nameservers == ["192.0.2.1"]
