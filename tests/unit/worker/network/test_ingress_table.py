"""Tests for how the ingress table chooses a backend for a connection."""

from __future__ import annotations

import pytest

from swarm import api
from swarm.model.cluster.scale import Scale
from swarm.worker.network.ingress import (
    SUSPECT_S,
    IngressTable,
    Paths,
    Published,
    RouterLocation,
    Via,
)
from tests.support.agent.routes import RouteFeed, build_routes

WEB = Published(api.PROTOCOL_TCP, 8080)


def service(*tasks, service_id="s1", published=8080, target=80):
    return build_routes(
        service_id,
        service_name=f"name-{service_id}",
        ports=[api.PortConfig(target_port=target, published_port=published)],
        backends=[
            api.IngressBackend(
                task_id=task_id,
                ready=True,
                endpoints=[
                    api.PortEndpoint(target_port=443, host="127.0.0.1", port=1),
                    api.PortEndpoint(
                        target_port=80, protocol=api.PROTOCOL_UDP, host="127.0.0.1", port=2
                    ),
                    api.PortEndpoint(target_port=80, host="127.0.0.1", port=5000 + n),
                ],
            )
            for n, task_id in enumerate(tasks)
        ],
    )


@pytest.fixture
def table():
    table = IngressTable()
    table.set_paths(Paths(shares_loopback=True))
    return table


@pytest.fixture
def feed(table):
    return RouteFeed(table.apply_changes)


def order(table, now=0.0):
    return [backend.task_id for backend in table.candidates(WEB, now)]


def test_backends_take_turns(table, feed):
    feed.send(service("a", "b", "c"))
    assert {order(table)[0] for _ in range(3)} == {"a", "b", "c"}
    assert sorted(order(table)) == ["a", "b", "c"]
    assert {b.port for b in table.candidates(WEB, 0)} == {5000, 5001, 5002}


def test_failed_backend_is_tried_last_for_a_while(table, feed):
    feed.send(service("a", "b"))
    bad = next(b for b in table.candidates(WEB, 0) if b.task_id == "a")
    table.failed(bad, 10.0)
    assert [order(table, 11.0) for _ in range(3)] == [["b", "a"]] * 3
    assert {order(table, 10.0 + SUSPECT_S)[0] for _ in range(2)} == {"a", "b"}
    table.failed(bad, 20.0)
    table.worked(bad)
    assert {order(table, 20.0)[0] for _ in range(2)} == {"a", "b"}


def test_tasks_that_failed_and_are_gone_are_forgotten(table, feed):
    for number in range(100):
        feed.send(service(f"t{number}"))
        table.failed(next(table.candidates(WEB, 0)), float(number))
    assert len(table._suspects) <= SUSPECT_S


def test_changes_replace_the_known_state_of_a_service(table, feed):
    feed.send(service("a"), service("x", service_id="s2", published=9))
    feed.send(service("b"))
    assert order(table) == ["b"]
    assert table._routes.keys() == {WEB, Published(api.PROTOCOL_TCP, 9)}
    feed.send(removed_service_ids=["s2"])
    assert table._routes.keys() == {WEB}
    feed.send(removed_service_ids=["s1"])
    assert table._routes.keys() == set()
    assert order(table) == []


def test_port_taken_over_stays_with_the_new_service(table, feed):
    feed.send(service("a"))
    assert feed.send(service("b", service_id="s2")) == {WEB}
    other = Published(api.PROTOCOL_TCP, 7070)
    assert feed.send(service("a", published=7070)) == {other}
    assert order(table) == ["b"]
    assert feed.send(removed_service_ids=["s2"]) == {WEB}
    assert feed.send(removed_service_ids=["s1"]) == {other}
    assert table._routes.keys() == set()


def test_a_service_may_take_over_a_port_in_one_change(table, feed):
    feed.send(service("a"))
    feed.send(service("b", service_id="s2"), service("a", published=7070))
    assert order(table) == ["b"]
    assert table.service_id(WEB) == "s2"


def test_preferred_task_comes_first_until_it_fails(table, feed):
    web = service(*(f"t{number}" for number in range(3 * Scale().balanced_tasks_max)))
    web.services[0].prefers_same_node, web.backends[7].node_id = True, "here"
    table.set_paths(Paths(node_id="here", shares_loopback=True))
    feed.send(web)
    assert {order(table)[0] for _ in range(3)} == {"t7"}
    table.failed(next(table.candidates(WEB, 0)), 0)
    assert order(table)[-1] == "t7"


def test_router_reaches_ready_tasks_and_silent_nodes_last(table, feed):
    web = service()
    for number, network_id in enumerate(["front", "front", "front", "withdrawn"], 1):
        backend = web.backends.add(task_id=f"t{number}", service_id="s1", node_number=number)
        backend.ready = number != 3
        backend.addresses.add(network_id="back", address=f"10.0.9.{number}/24")
        backend.addresses.add(network_id=network_id, address=f"10.0.1.{number}/24", primary=True)
    table.set_paths(Paths(RouterLocation("router", ""), silent_node_numbers=frozenset({1})))
    feed.send(web, networks=[api.Network(id="front"), api.Network(id="back")])
    for _ in range(2):
        assert [(each.via, each.host, each.port) for each in table.candidates(WEB, 0)] == [
            (Via.ROUTER, "10.0.1.2", 80),
            (Via.ROUTER, "10.0.1.1", 80),
        ]


def test_large_service_has_few_backends_and_others_keep_clients(table, feed):
    feed.send(service("old"))
    (old,) = table.candidates(WEB, 0)
    feed.send(service("old", *(f"t{number}" for number in range(300))))
    assert len(order(table)) == Scale().balanced_tasks_max
    assert "old" not in order(table)
    assert not table.is_replaced(WEB, old)
    feed.send(removed_task_ids=["old"])
    assert table.is_replaced(WEB, old)


@pytest.mark.parametrize(
    ("paths", "ways"),
    [
        (Paths(node_id="n1"), {"n1": Via.FORWARDER}),
        (Paths(node_id="n1", shares_loopback=True), {"n1": Via.FORWARDER, "n2": Via.FORWARDER}),
        (
            Paths(RouterLocation("router", ""), node_id="n1"),
            {"n1": Via.FORWARDER, "n3": Via.ROUTER},
        ),
    ],
)
def test_only_a_router_leads_to_another_machine(table, feed, paths, ways):
    web = service("n1", "n2", "n3")
    for task in web.backends:
        task.node_id = task.task_id
    web.backends[1].endpoints[2].host = "192.0.2.2"  # Agents of 0.4.0 report such forwarders.
    del web.backends[2].endpoints[:]
    web.backends[2].addresses.add(network_id="front", address="10.0.1.3/24", primary=True)
    table.set_paths(paths)
    feed.send(web, networks=[api.Network(id="front")])
    assert {each.task_id: each.via for each in table.candidates(WEB, 0)} == ways
