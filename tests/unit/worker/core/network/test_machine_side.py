"""The agent leaves the machine's own ports alone, and reports its routes without churn."""

from swarm import api
from swarm.host.routes import summarize_routes
from swarm.model.limits import ROUTES_MAX
from swarm.worker.core.network import facts, reservations
from swarm.worker.core.network.machine_routes import FORGET_AFTER_S, MachineRoutes
from swarm.worker.core.network.reservations import Published, Reservations

SSH = Published(api.PROTOCOL_TCP, 22)


def test_router_takes_a_free_port_before_the_agent_listens():
    reserved = Reservations()
    assert reserved.record_use(SSH, 0)
    assert not reserved.record_vacancy(SSH, 1)
    assert reserved.unrouted == {SSH}
    assert reserved.record_vacancy(SSH, reservations.ROUTE_AFTER_S)
    assert not reserved.unrouted
    assert reserved.compute_wait(SSH, reservations.ROUTE_AFTER_S)
    assert not reserved.compute_wait(SSH, reservations.LISTEN_AFTER_S)


def test_returning_program_gets_its_port_back():
    reserved = Reservations()
    reserved.restore_ports([SSH], 0)
    assert reserved.record_vacancy(SSH, 30)
    assert reserved.compute_wait(SSH, 30)
    assert reserved.record_use(SSH, 31)
    assert reserved.unrouted == {SSH}


def test_flapping_route_is_reported_once():
    routes, vpn = MachineRoutes(), ["10.8.0.0/16"]
    assert all(routes.update_routes([] if now % 2 else vpn, now) == vpn for now in range(100))
    assert routes.update_routes([], 100 + FORGET_AFTER_S) == []


def test_private_routes_come_first_if_there_are_too_many():
    lines = [f"8.{number}.0.0/17 dev eth0" for number in range(200)] + ["10.1.2.0/24 dev eth1"]
    routes = summarize_routes(lines)
    assert (routes[0], len(routes)) == ("10.1.2.0/24", ROUTES_MAX)


def test_upgraded_agent_finds_the_router_by_the_same_mark():
    assert facts.router_mark("cluster", "node") == "1c90d8b608"
