"""Tests for how the ingress table chooses a backend for a connection."""

from __future__ import annotations

from swarm import api
from swarm.worker.network.ingress import (
    SUSPECT_S,
    IngressTable,
    Paths,
    Published,
    RouterLocation,
    Via,
)

WEB = Published(api.PROTOCOL_TCP, 8080)


def service(*tasks, service_id="s1", published=8080, target=80):
    return api.IngressService(
        service_id=service_id,
        service_name=f"name-{service_id}",
        ports=[api.PortConfig(target_port=target, published_port=published)],
        backends=[
            api.IngressBackend(
                task_id=task_id,
                endpoints=[
                    api.PortEndpoint(target_port=443, host="10.0.0.1", port=1),
                    api.PortEndpoint(
                        target_port=80, protocol=api.PROTOCOL_UDP, host="10.0.0.1", port=2
                    ),
                    api.PortEndpoint(target_port=80, host="10.0.0.1", port=5000 + n),
                ],
            )
            for n, task_id in enumerate(tasks)
        ],
    )


def order(table, now=0.0):
    return [backend.task_id for backend in table.candidates(WEB, now)]


def test_backends_take_turns():
    table = IngressTable()
    table.update([service("a", "b", "c")])
    assert {order(table)[0] for _ in range(3)} == {"a", "b", "c"}
    assert sorted(order(table)) == ["a", "b", "c"]
    assert {b.port for b in table.candidates(WEB, 0)} == {5000, 5001, 5002}


def test_failed_backend_is_tried_last_for_a_while():
    table = IngressTable()
    table.update([service("a", "b")])
    bad = next(b for b in table.candidates(WEB, 0) if b.task_id == "a")
    table.failed(bad, 10.0)
    assert [order(table, 11.0) for _ in range(3)] == [["b", "a"]] * 3
    assert {order(table, 10.0 + SUSPECT_S)[0] for _ in range(2)} == {"a", "b"}
    table.failed(bad, 20.0)
    table.worked(bad)
    assert {order(table, 20.0)[0] for _ in range(2)} == {"a", "b"}


def test_tasks_that_failed_and_are_gone_are_forgotten():
    table = IngressTable()
    for number in range(100):
        table.update([service(f"t{number}")])
        table.failed(next(table.candidates(WEB, 0)), float(number))
    assert len(table._suspects) <= SUSPECT_S


def test_changes_replace_the_known_state_of_a_service():
    table = IngressTable()
    table.update([service("a"), service("x", service_id="s2", published=9)])
    table.update([service("b")])
    assert order(table) == ["b"]
    assert table._routes.keys() == {WEB, Published(api.PROTOCOL_TCP, 9)}
    table.update([api.IngressService(service_id="s2")])
    assert table._routes.keys() == {WEB}
    table.update([api.IngressService(service_id="s1")])
    assert table._routes.keys() == set()
    assert order(table) == []


def test_port_taken_over_stays_with_the_new_service():
    table = IngressTable()
    table.update([service("a")])
    assert table.update([service("b", service_id="s2")]) == {WEB}
    other = Published(api.PROTOCOL_TCP, 7070)
    assert table.update([service("a", published=7070)]) == {other}
    assert order(table) == ["b"]
    assert table.update([api.IngressService(service_id="s2")]) == {WEB}
    assert table.update([api.IngressService(service_id="s1")]) == {other}
    assert table._routes.keys() == set()


def test_a_service_may_take_over_a_port_in_one_change():
    table = IngressTable()
    table.update([service("a")])
    table.update([service("b", service_id="s2"), service("a", published=7070)])
    assert order(table) == ["b"]
    assert table.service_id(WEB) == "s2"


def test_router_reaches_ready_tasks_and_silent_nodes_last():
    web = service()
    for number in (1, 2, 3):
        backend = web.backends.add(node_number=number, ready=number != 3)
        backend.addresses.add(address=f"10.0.9.{number}/24")
        backend.addresses.add(address=f"10.0.1.{number}/24", primary=True)
    table = IngressTable(Paths(RouterLocation("router", ""), silent_node_numbers=frozenset({1})))
    table.update([web])
    for _ in range(2):
        assert [(each.via, each.host, each.port) for each in table.candidates(WEB, 0)] == [
            (Via.ROUTER, "10.0.1.2", 80),
            (Via.ROUTER, "10.0.1.1", 80),
        ]
