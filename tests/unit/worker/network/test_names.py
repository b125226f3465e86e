"""Tests for resolving service names to virtual addresses, and addresses to tasks."""

import asyncio
import random
import socket

import dns.asyncquery
import dns.flags
import dns.message
import dns.rcode
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm import api
from swarm.worker.network import dns_server, names
from swarm.worker.network.dns_server import QUESTIONS_MAX, DnsServer, read_upstreams
from swarm.worker.network.names import NameTable
from swarm.worker.network.stack_names import StackNames


def backend(task_id, port=1000):
    way = api.PortEndpoint(host="10.0.0.1", port=port, key=b"k" * 16)
    return api.IngressBackend(
        task_id=task_id, endpoints=[api.PortEndpoint(target_port=80, port=5), way]
    )


def service(key, stack, *names, tasks=(), each=False):
    return api.IngressService(
        service_id=key,
        service_name=f"{stack}_{names[0]}",
        stack=stack,
        names=names,
        each_task=each,
        backends=[backend(task) for task in tasks],
    )


@pytest.fixture
def table():
    made = NameTable()
    made.update(
        [
            service("1", "shop", "db", "database", tasks=["d1", "d2"]),
            service("2", "shop", "web", tasks=["w1"]),
            service("3", "blog", "db", tasks=["b1"]),
            service("4", "blog", "many", tasks=["m1", "m2"], each=True),
        ],
    )
    return made


def behind(table, address, now=0.0):
    return [reach.task_id for reach in table.reaches(address, now)]


def test_a_change_of_one_service_goes_through_no_tasks_of_others():
    class Asked(dict):
        def keys(self):
            pytest.fail("all of them are gone through")

    table = NameTable(_services=Asked(), _service_of_task=Asked())
    table.update([service("1", "shop", "db", tasks=["d1", "d2"])])
    table.update([service("1", "shop", "db", tasks=["d2"])])
    (address,) = table.resolve("db.shop.stack.swarm")
    assert behind(table, address) == ["d2"]


def test_a_name_is_that_of_its_own_stack(table):
    (shop,) = table.resolve("db.shop.stack.swarm")
    (blog,) = table.resolve("DB.blog.stack.swarm")
    assert shop != blog
    assert sorted(behind(table, shop)) == ["d1", "d2"]
    assert behind(table, blog) == ["b1"]


def test_aliases_and_full_names(table):
    wanted = table.resolve("db.shop.stack.swarm")
    for name in ("database.shop.stack.swarm", "shop_db", "shop_db.blog.stack.swarm", "database"):
        assert table.resolve(name) == wanted
    assert table.resolve("db") is None, "two stacks have it"
    assert table.resolve("web") == table.resolve("web.shop.stack.swarm")


def test_a_name_may_be_there_twice_but_for_its_capitals(table):
    """Updating a service named DB with the alias db used to raise KeyError in the agent."""
    for task in ("t1", "t2"):
        table.update([service("5", "shop", "Mail", "mail", "MAIL", tasks=[task])])
        (address,) = table.resolve("mail.shop.stack.swarm")
        assert behind(table, address) == [task]
    table.update([api.IngressService(service_id="5")])
    assert table.resolve("mail.shop.stack.swarm") is None


def test_what_is_not_there(table):
    assert table.resolve("web.blog.stack.swarm") is None
    assert table.resolve("example.com") is None
    assert table.is_ours("web.blog.stack.swarm")
    assert not table.is_ours("example.com")


def test_each_task_has_an_address_of_its_own(table):
    first, second = table.resolve("tasks.db.shop.stack.swarm")
    assert behind(table, first) == ["d1"]
    assert behind(table, second) == ["d2"]
    assert len(table.resolve("many.blog.stack.swarm")) == 2


def test_tasks_take_turns_and_who_failed_comes_last(table):
    (address,) = table.resolve("db.shop.stack.swarm")
    first, second = behind(table, address), behind(table, address)
    assert first == second[::-1]
    reach = next(table.reaches(address, 0.0))
    table.failed(reach, 0.0)
    assert {tuple(behind(table, address, 1.0))[-1] for _ in range(2)} == {reach.task_id}
    assert {behind(table, address, 60.0)[0] for _ in range(2)} == {"d1", "d2"}


def test_a_service_that_changes_keeps_its_address(table):
    before = table.resolve("db.shop.stack.swarm")
    table.update([service("1", "shop", "db", tasks=["d3"])])
    assert table.resolve("db.shop.stack.swarm") == before
    assert behind(table, before[0]) == ["d3"]
    assert table.resolve("database.shop.stack.swarm") is None


def test_a_service_that_goes_is_no_more(table):
    (address,) = table.resolve("web.shop.stack.swarm")
    table.update([api.IngressService(service_id="2")])
    assert table.resolve("web.shop.stack.swarm") is None
    assert behind(table, address) == []
    table.update([service("3", "blog", "db"), api.IngressService(service_id="1")])
    assert table.resolve("db.shop.stack.swarm") is None


def test_addresses_survive_agent_restart(table):
    (address,) = table.resolve("db.shop.stack.swarm")
    again = NameTable()
    again.update([service("1", "shop", "db", tasks=["d1"])])
    assert behind(again, address) == ["d1"]


def test_unknown_address_is_cached_until_assigned(table, monkeypatch):
    """Searching 100,000 tasks takes 0.1 s, and clients may keep retrying a stale address."""
    (address,) = table.resolve("db.shop.stack.swarm")
    again = NameTable()
    again.update([service("3", "blog", "db", tasks=["b1"])])
    assert behind(again, address) == []
    with monkeypatch.context() as patch:
        patch.setattr(names, "_home_slot", None)
        assert behind(again, address) == []
    again.update([service("1", "shop", "db", tasks=["d1"])])
    assert behind(again, address) == ["d1"]


def test_what_is_gone_holds_nothing():
    fresh = NameTable()
    for number in range(50):
        row = service("1", "shop", f"n{number}", tasks=[f"t{number}", f"u{number}"])
        fresh.update([row])
        first, _ = fresh.resolve(f"tasks.n{number}.shop.stack.swarm")
        (address,) = fresh.resolve(f"n{number}.shop.stack.swarm")
        reach = next(fresh.reaches(first, 0.0))
        fresh.failed(reach, 0.0)
        assert behind(fresh, address)
    assert len(fresh._addresses) == len(fresh._holders) == 3
    assert fresh.resolve("n49.shop.stack.swarm") == [address]
    fresh.update([api.IngressService(service_id="1")])
    fresh.failed(reach, 0.0)
    assert fresh == NameTable()


@given(st.lists(st.text(min_size=1, max_size=8), unique=True, max_size=40))
def test_no_two_have_one_address(keys):
    table = NameTable()
    rows = [service(key, "s", f"n{number}") for number, key in enumerate(keys)]
    table.update(rows)
    given_out = [table.resolve(f"n{number}.s.stack.swarm")[0] for number in range(len(keys))]
    assert len(set(given_out)) == len(keys)


async def test_server_answers_from_table_or_with_nxdomain(table):
    server = DnsServer(table, list)

    async def ask(name, kind="A"):
        query = dns.message.make_query(name, kind)
        answer = await server.answer(query.to_wire())
        return answer.rcode(), [row.to_text() for rows in answer.answer for row in rows]

    assert await ask("db.shop.stack.swarm") == (
        dns.rcode.NOERROR,
        table.resolve("db.shop.stack.swarm"),
    )
    assert await ask("db.shop.stack.swarm", "AAAA") == (dns.rcode.NOERROR, [])
    assert await ask("none.shop.stack.swarm") == (dns.rcode.NXDOMAIN, [])
    assert await ask("example.com") == (dns.rcode.NXDOMAIN, [])
    assert await server.answer(b"no question") is None


async def test_a_port_that_another_program_has_for_udp_is_passed_over(monkeypatch):
    ports = []

    async def listen(*words, **more):
        ports.append(await start_server(*words, **more))
        port = ports[-1].sockets[0].getsockname()[1]
        if len(ports) == 1:
            taken.bind(("127.0.0.1", port))
        return ports[-1]

    start_server = asyncio.start_server
    monkeypatch.setattr(asyncio, "start_server", listen)
    server = DnsServer(NameTable(), list)
    with socket.socket(type=socket.SOCK_DGRAM) as taken:
        await server.start("127.0.0.1")
        await server.close()
    assert len(ports) == 2
    assert not ports[0].is_serving()


async def test_it_is_asked_over_udp_and_tcp():
    server = DnsServer(NameTable(), list)
    server._table.update([service("9", "x", "example")])
    await server.start("127.0.0.1")
    try:
        query = dns.message.make_query("example", "A")
        direct = await dns.asyncquery.udp(query, "127.0.0.1", port=server.port, timeout=5)
        over_tcp = await dns.asyncquery.tcp(query, "127.0.0.1", port=server.port, timeout=5)
    finally:
        await server.close()
    assert direct.answer == over_tcp.answer
    assert direct.answer[0][0].to_text() == server._table.resolve("example")[0]


@pytest.mark.parametrize("edns", [None, 0])
async def test_large_answer_is_truncated_except_over_tcp(edns):
    """Old Alpine resolvers use the truncated answer, while others retry over TCP."""
    table = NameTable()
    table.update([service("1", "shop", "db", tasks=[f"t{number}" for number in range(200)])])
    server = DnsServer(table, list)
    await server.start("127.0.0.1")
    try:
        query = dns.message.make_query("tasks.db.shop.stack.swarm", "A", use_edns=edns)
        short = await dns.asyncquery.udp(query, "127.0.0.1", port=server.port, timeout=5)
        whole = await dns.asyncquery.tcp(query, "127.0.0.1", port=server.port, timeout=5)
    finally:
        await server.close()
    assert short.flags & dns.flags.TC
    assert len(short.answer[0]) > 10
    assert not whole.flags & dns.flags.TC
    assert len(whole.answer[0]) == 200


async def test_what_is_no_question_does_no_harm(table):
    rng = random.Random(7)
    server = DnsServer(table, list)
    queries = [
        dns.message.make_query(name, kind, use_edns=edns).to_wire()
        for name in ("db.shop.stack.swarm", "tasks.db", "x")
        for kind in ("A", "ANY", "AXFR")
        for edns in (None, 0)
    ]
    for _ in range(3000):
        wire = bytearray(rng.choice(queries))
        for _ in range(rng.randint(0, 5)):
            wire[rng.randrange(len(wire))] = rng.randrange(256)
        del wire[rng.choice((len(wire), rng.randrange(len(wire)))) :]
        answer = await server.answer(bytes(wire))
        assert answer is None or answer.to_wire(max_size=answer.request_payload or 512)


async def test_questions_that_nobody_answers_are_not_kept_without_end():
    server = DnsServer(NameTable(), lambda: ["127.0.0.2"])
    query = dns.message.make_query("example.com", "A").to_wire()
    for _ in range(2 * QUESTIONS_MAX):
        server.datagram_received(query, ("127.0.0.1", 9))
    assert len(server._answering) == QUESTIONS_MAX
    await server.close()


async def test_name_servers_that_the_node_learns_of_later_are_asked(tmp_path, monkeypatch):
    monkeypatch.setattr(dns_server, "UPSTREAM_TIMEOUT_S", 0.01)
    file = tmp_path / "resolv.conf"
    server = DnsServer(NameTable(), lambda: read_upstreams(file))
    query = dns.message.make_query("example.com", "A").to_wire()
    assert (await server.answer(query)).rcode() == dns.rcode.NXDOMAIN
    file.write_text("nameserver 127.0.0.2\n")  # No DNS server listens on this address.
    assert (await server.answer(query)).rcode() == dns.rcode.SERVFAIL


async def test_container_uses_its_own_name_servers(monkeypatch):
    class Nothing:
        async def add(self, _):
            pass

        remove = add

    async def ask(query, server, **__):
        answer = dns.message.make_response(query)
        answer.set_rcode(dns.rcode.NOERROR if server == "10.9.9.9" else dns.rcode.NXDOMAIN)
        return answer, False

    monkeypatch.setattr(dns.asyncquery, "udp_with_fallback", ask)
    names = StackNames(Nothing(), lambda _: None)
    names._dns._servers = lambda: ["127.0.0.2"]
    query = dns.message.make_query("intranet.corp", "A").to_wire()

    async def rcode(asker):
        return (await names._dns.answer(query, asker)).rcode()

    await names.task_started("t1", "10.0.0.2", ["10.9.9.9"])
    await names.task_started("t2", "10.0.0.3")
    assert await rcode("10.0.0.2") == dns.rcode.NOERROR
    assert await rcode("10.0.0.3") == await rcode("10.0.0.9") == dns.rcode.NXDOMAIN
    await names.task_started("t3", "10.0.0.2")
    await names.task_removed("t1")
    assert await rcode("10.0.0.2") == dns.rcode.NXDOMAIN, "another task has the address now"
    await names.task_removed("t3")
    await names.task_removed("t2")
    assert not names._dns.servers_of


async def test_a_name_server_that_hangs_up_is_passed_over(monkeypatch):
    query = dns.message.make_query("example.com", "A")

    async def ask(_, server, **__):
        if server == "127.0.0.2":
            raise EOFError("EOF")  # The answer was too long for UDP, and the server refuses TCP.
        return dns.message.make_response(query), False

    monkeypatch.setattr(dns.asyncquery, "udp_with_fallback", ask)
    server = DnsServer(NameTable(), lambda: ["127.0.0.2", "127.0.0.3"])
    assert (await server.answer(query.to_wire())).rcode() == dns.rcode.NOERROR


def test_only_addresses_are_asked(tmp_path):
    file = tmp_path / "resolv.conf"
    file.write_text("search x\nnameserver 10.0.0.1\nnameserver dns.example\nnameserver ::1\n")
    assert read_upstreams(file) == ["10.0.0.1", "::1"]
