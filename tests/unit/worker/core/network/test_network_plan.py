"""Tests of a router's wanted facts, the steps that lead to them, and packets' ways through them."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator

import pytest

from simulator.invariants.walk import (
    OUTSIDE_ADDRESS,
    Outcome,
    RouterFacts,
    walk_from_outside,
    walk_from_task,
)
from swarm import api
from swarm.model.cluster.scale import Scale
from swarm.model.networks.proxy import PROXY_NETWORK
from swarm.worker.core.network import facts, rules
from swarm.worker.core.network.facts import Chain, Element, Fact, Route, Step, link_device, steps
from swarm.worker.core.network.plan import Plan
from swarm.worker.core.network.reservations import Published
from swarm.worker.core.network.topology import Topology
from tests.support.agent.routes import RouteFeed, build_routes
from tests.support.sweeps import sample

PORT = api.PortConfig(published_port=8080, target_port=80)


def make_node(number: int, **path) -> api.PeerNode:
    usual = {"address": f"192.0.2.{number}", "port": 2377, "mtu": 1500, "machine": f"m{number}"}
    data_path = api.DataPath(**{**usual, "wireguard_key": bytes([number]), **path})
    return api.PeerNode(node_id=f"n{number}", number=number, data_path=data_path)


def make_network(number: int, **flags: bool) -> api.Network:
    spec = api.NetworkSpec(**flags)
    return api.Network(id=f"net{number}", subnet=f"10.0.{number}.0/24", spec=spec)


def make_link(host: int, network: int = 1) -> api.NetworkAddress:
    address = f"10.0.{network}.{host}/24"
    return api.NetworkAddress(network_id=f"net{network}", address=address, primary=True)


def make_web(*node_numbers: int) -> api.Routes:
    """Return a service at 10.0.1.100, whose task on node N is named tN and has 10.0.1.N."""
    tasks = [
        api.IngressBackend(task_id=f"t{n}", node_id=f"n{n}", addresses=[make_link(n)], ready=True)
        for n in node_numbers
    ]
    return build_routes("web", tasks, ports=[PORT], addresses=[make_link(100)])


class FedPlan(Plan):
    """A plan that takes a manager's routes through `send`."""

    def __init__(self, node_id: str, **scale: int) -> None:
        super().__init__(node_id, Scale(**scale))
        self.send = RouteFeed(self.apply_changes, node_id).send


def make_plans(second: api.PeerNode | None = None, **flags: bool) -> dict[str, FedPlan]:
    """Return the plans of two nodes that each run a task of `web`, on a network with `flags`."""
    nodes = [make_node(1), second or make_node(2)]
    networks = [make_network(1, **flags), make_network(2)]
    plans = {node_id: FedPlan(node_id) for node_id in ("n1", "n2")}
    for number, plan in enumerate(plans.values(), 1):
        plan.send(make_web(1, 2), nodes=nodes, networks=networks)
        plan.set_task(f"t{number}", [make_link(number)])
    return plans


def plan_large_web(node_id: str, count: int, **scale: int) -> FedPlan:
    """Return the plan of a node that has no task of `web`, which runs on nodes 1 to `count`."""
    plan, numbers = FedPlan(node_id, **scale), range(1, count + 1)
    nodes = map(make_node, [*numbers, int(node_id[1:])])
    plan.send(make_web(*numbers), nodes=nodes, networks=[make_network(1)])
    return plan


def find_balanced(plan: Plan, name: str = "slots") -> set[int]:
    """Return the numbers of the tasks of `web` to which a map leads."""
    slots = (fact for fact in plan.facts if isinstance(fact, Element) and fact.map == name)
    return {int(slot.value[0].split(".")[-1]) for slot in slots}


def index_plans(plans: dict[str, Plan], without: Fact | None = None) -> dict[str, RouterFacts]:
    return {
        node_id: RouterFacts(plan.topology.nodes[node_id], plan.facts - {without})
        for node_id, plan in plans.items()
    }


def expect_tasks(*numbers: int) -> list[Outcome]:
    return [Outcome(f"n{n}", link_device(f"t{n}", "net1"), f"10.0.1.{n}") for n in numbers]


def walk_to_port(plans: dict[str, Plan]) -> list[Outcome]:
    return walk_from_outside(index_plans(plans), "n1", "tcp", 8080)


@pytest.mark.parametrize(
    ("path", "device", "mtu"),
    [({}, "vxe", 1370), ({"mtu": 1400}, "vxe", 1270), ({"machine": "m1"}, "vxl", 1370)],
)
def test_route_to_a_task_suits_both_nodes(path, device, mtu) -> None:
    plans = make_plans(make_node(2, **path))
    assert Route("10.0.1.2/32", "198.19.0.2", device, mtu=mtu) in plans["n1"].facts
    assert walk_from_task(index_plans(plans), "n1", "10.0.1.1", "10.0.1.100") == expect_tasks(1, 2)


@pytest.mark.parametrize(
    ("hostname", "is_other_ready", "reached"),
    [("web", False, [1]), ("web", True, [2]), ("a", False, [])],
)
def test_starting_namesake_is_the_last_resort_of_its_name(
    hostname, is_other_ready, reached
) -> None:
    plans, web = make_plans(), make_web(1, 2)
    web.services[0].service_name = "web"
    starting, other = web.backends
    starting.hostname, starting.desired_state = hostname, api.TASK_STATE_RUNNING
    starting.ready, other.ready = False, is_other_ready
    plans["n1"].send(web)
    outcomes = walk_from_task(index_plans(plans), "n1", "10.0.1.1", "10.0.1.100")
    assert [each for each in outcomes if each in expect_tasks(1, 2)] == expect_tasks(*reached)
    assert expect_tasks(1)[0] not in walk_to_port(plans)


@pytest.mark.parametrize(
    "path", [{"wireguard_key": b""}, {"address": "fd00::2"}, {"lacks": "VXLAN"}]
)
def test_nodes_without_a_common_tunnel_have_no_route(path) -> None:
    routers = index_plans(make_plans(make_node(2, **path)))
    assert routers["n2"].find_route("10.0.1.1").device == "void"
    assert routers["n1"].find_route("10.0.1.2").device == "void"
    assert walk_from_task(routers, "n1", "10.0.1.1", "10.0.1.100") == expect_tasks(1)


@pytest.mark.parametrize(
    ("flags", "reached"),
    [
        ({}, {"10.0.1.2", OUTSIDE_ADDRESS}),
        ({"internal": True}, {"10.0.1.2"}),
        ({"ingress": True}, {OUTSIDE_ADDRESS}),
    ],
)
def test_task_reaches_only_what_its_network_allows(flags, reached) -> None:
    plans = make_plans(**flags)
    plans["n1"].set_task("other", [make_link(7, network=2)])
    for target in ("10.0.1.2", "10.0.2.7", "198.19.0.2", OUTSIDE_ADDRESS):
        (outcome,) = walk_from_task(index_plans(plans), "n1", "10.0.1.1", target)
        is_misled = outcome.device == "up" and target != OUTSIDE_ADDRESS
        assert (not outcome.fault and not is_misled) == (target in reached), outcome


def test_walk_notices_each_missing_fact_of_a_tunnel() -> None:
    plans = make_plans()
    assert walk_to_port(plans) == expect_tasks(1, 2)
    only_for_pings = Route("198.19.0.1/32", "198.19.0.1", "vxe", mtu=1370)
    only_for_limits = Element("machines", ("192.0.2.1",))
    for fact in set(plans["n2"].topology.plan_node("n1")) - {only_for_pings, only_for_limits}:
        assert walk_from_outside(index_plans(plans, fact), "n1", "tcp", 8080)[1].fault, fact


def test_port_stays_with_proxy_if_a_task_has_no_address() -> None:
    plans, web = make_plans(), make_web(1, 2)
    del web.backends[1].addresses[:]
    plans["n1"].send(web)
    assert walk_to_port(plans) == []


def test_silent_node_is_used_only_as_the_last_resort() -> None:
    plans = make_plans()
    plans["n1"].set_silent_nodes(["n2"])
    assert walk_to_port(plans) == expect_tasks(1)
    assert plans["n1"].list_pinged_nodes() == [make_node(2)]
    plans["n1"].set_leaving(["10.0.1.1"])
    assert walk_to_port(plans) == expect_tasks(2)


def test_host_mode_port_leads_to_its_task_until_it_leaves() -> None:
    plans = make_plans()
    port = api.PortConfig(protocol=api.PROTOCOL_UDP, published_port=53, target_port=5353)
    plans["n1"].set_task("t1", [make_link(1)], [port])
    assert walk_from_outside(index_plans(plans), "n1", "udp", 53) == expect_tasks(1)
    assert walk_from_outside(index_plans(plans), "n2", "udp", 53) == []
    plans["n1"].set_leaving(["10.0.1.1"])
    assert walk_from_outside(index_plans(plans), "n1", "udp", 53) == []


def test_reused_address_leads_to_its_new_task() -> None:
    plans = make_plans()
    plans["n1"].set_task("outdated", [make_link(2)])
    assert walk_to_port(plans) == expect_tasks(1, 2)


def test_change_of_one_service_plans_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    planned, plan_service = [], Topology.plan_service

    def record_service(topology: Topology, service_id: str) -> Iterator[Fact]:
        planned.append(service_id)
        return plan_service(topology, service_id)

    monkeypatch.setattr(Topology, "plan_service", record_service)
    plan = make_plans()["n1"]
    other = build_routes("other", [api.IngressBackend(node_id="n1")])
    plan.send(other)
    plan.take_changes()
    planned.clear()
    plan.send(make_web(1), other, nodes=[make_node(3)])
    plan.set_silent_nodes(["n2"])
    plan.set_leaving(["10.0.1.1"])
    plan.remove_task("t1")
    plan.take_changes()
    assert planned == ["web"]


def test_nodes_together_balance_over_all_tasks() -> None:
    plans = [plan_large_web(f"n{number}", 12, balanced_tasks_max=4) for number in range(200, 230)]
    for plan in plans:
        assert len(find_balanced(plan)) == 4
        assert find_balanced(plan) == find_balanced(plan, "port_slots")
        pinged = [node.number for node in plan.list_pinged_nodes()]
        assert len(pinged) == 12
        assert set(pinged[:4]) == find_balanced(plan)
        assert all(
            Route(f"10.0.1.{n}/32", f"198.19.0.{n}", "vxe", mtu=1370) in plan.facts
            for n in range(1, 13)
        )
    uses = Counter(number for plan in plans for number in find_balanced(plan))
    assert len(uses) == 12
    assert max(uses.values()) < 20


def test_next_tasks_replace_silent_and_unreachable_ones() -> None:
    plan = plan_large_web("n200", 12, balanced_tasks_max=4, pinged_nodes_max=2)
    first, second, *others = find_balanced(plan)
    assert len(plan.list_pinged_nodes()) == 2
    plan.set_silent_nodes([f"n{first}"])
    plan.send(nodes=[make_node(second, lacks="VXLAN")])
    assert len(find_balanced(plan) - {first, second}) == 4
    assert find_balanced(plan) > set(others)


def test_changed_task_or_node_costs_the_same_in_a_large_service(monkeypatch) -> None:
    def count_work(tasks: int) -> int:
        plan = plan_large_web("n200", tasks, balanced_tasks_max=4, pinged_nodes_max=4)
        plan.take_changes()
        calls, choose_device = [], plan.topology.choose_device

        def record_call(node_id: str) -> str | None:
            calls.append(node_id)
            return choose_device(node_id)

        monkeypatch.setattr(plan.topology, "choose_device", record_call)
        plan.send(removed_task_ids=["t1"], nodes=[make_node(2, mtu=1400)])
        plan.take_changes()
        plan.list_pinged_nodes()
        return len(calls)

    assert count_work(10) == count_work(99)


def test_large_fill_keeps_each_address_with_its_slots() -> None:
    want = {Element("vips", (f"a{n}",), ("goto of_6",)) for n in range(400)}
    want |= {Element("slots", (f"a{n}", slot), ("b",)) for n in range(400) for slot in range(6)}
    fill = steps(set(), want)
    assert [len(step.added) for step in fill] == [994, 994, 812]
    assert sum(len({element.key[0] for element in step.added}) for step in fill) == 400


def draw_routes(rng: random.Random) -> api.Routes:
    """Return a random message. Ids and addresses are few, so that they often collide."""
    message = api.Routes(complete=rng.random() < 0.05)
    for number in (1, 2, 3):
        if message.complete or rng.random() < 0.15:
            odd = [{"mtu": 1400}, {"machine": "m1"}, {"lacks": "VXLAN"}, {"wireguard_key": b""}]
            message.nodes.append(make_node(number, **rng.choice([{}, {}, *odd])))
        elif rng.random() < 0.03:
            message.removed_node_ids.append(f"n{number}")
        if rng.random() < 0.2:
            flags = rng.choice([{}, {"internal": True}])
            message.networks.append(make_network(number, **flags))
        elif rng.random() < 0.03:
            message.removed_network_ids.append(f"net{number}")
        if rng.random() < 0.2:
            service = message.services.add(service_id=f"s{number}", service_name="web")
            service.ports.add(published_port=number, target_port=80)
            service.addresses.append(make_link(100 + number, rng.randint(1, 2)))
        elif rng.random() < 0.03:
            message.removed_service_ids.append(f"s{number}")
    for task in rng.sample(range(8), rng.randint(0, 3)):
        backend = message.backends.add(task_id=f"t{task}", node_id=f"n{rng.randint(1, 3)}")
        backend.service_id, backend.ready = f"s{rng.randint(1, 3)}", rng.random() < 0.8
        backend.hostname, backend.desired_state = "web", api.TASK_STATE_RUNNING
        backend.addresses.append(make_link(task, rng.randint(1, 2)))
    message.removed_task_ids.append(f"t{rng.randrange(16)}")
    return message


def change_randomly(plan: FedPlan, rng: random.Random) -> None:
    task = rng.randrange(5)
    match rng.randrange(8):
        case 0 | 1:
            plan.set_task(f"t{task}", [make_link(task, rng.randint(1, 2))], [PORT][: task % 2])
        case 2:
            plan.remove_task(f"t{task}")
        case 3:
            plan.set_leaving([f"10.0.1.{task}"])
        case 4:
            plan.set_silent_nodes(rng.sample(["n2", "n3"], rng.randint(0, 2)))
        case _:
            plan.send(draw_routes(rng))


def plan_from_scratch(known: Topology) -> set[Fact]:
    parts = [
        *map(known.plan_node, known.nodes),
        *map(known.plan_network, [*known.networks, "local"]),
        *map(known.plan_service, known.services),
        *map(known.plan_backend, known.backends),
        *map(known.plan_task, known.tasks),
        *map(known.plan_leaving, known.leaving_addresses),
    ]
    wanted = sorted((fact for part in parts for fact in part), key=repr)
    return set({facts.identify_fact(fact): fact for fact in wanted}.values())


def perform_step(kernel: set[Fact], step: Step) -> None:
    """Change `kernel`, and check that every element still has its chain, tasks and routes."""
    assert kernel.issuperset(step.removed)
    kernel.difference_update(step.removed)
    kernel.update(step.added)
    keys = set(map(facts.identify_fact, kernel))
    assert len(keys) == len(kernel)
    for fact in kernel:
        match fact:
            case Element("vips" | "ports" | "nets", _, (verdict,)):
                assert Chain(verdict.split()[1]) in kernel
            case Element("slots" | "port_slots", _, (address, *_)):
                assert (Route, f"{address}/32", facts.MAIN_TABLE) in keys
            case Element("published", key):
                assert (Element, "ports", key) in keys


@pytest.mark.parametrize("seed", sample(range(5)))
def test_random_changes_match_a_plan_from_scratch(seed: int) -> None:
    rng, plan, kernel = random.Random(seed), FedPlan("n1", balanced_tasks_max=seed + 1), set()
    for _ in range(200):
        for _ in range(rng.randint(1, 3)):
            change_randomly(plan, rng)
        for step in steps(*plan.take_changes()):
            perform_step(kernel, step)
        assert kernel == plan.facts == plan_from_scratch(plan.topology)

    plan.send(complete=True)
    plan.set_leaving([])
    for task_id in list(plan.topology.tasks):
        plan.remove_task(task_id)
    assert plan.facts == FedPlan("n1").facts
    assert not plan._parts_by_input
    assert not any([plan._task_count_by_service, *plan._ready_nodes, *plan._balanced_nodes])


def plan_range(*ranges: tuple[range, str]) -> Plan:
    """Return the plan of a node on which `web` publishes these ranges at these addresses."""
    plan, web = make_plans()["n1"], make_web(1, 2)
    (service,) = web.services
    del service.ports[:]
    for numbers, host_ip in ranges:
        service.ports.extend(
            api.PortConfig(published_port=n, target_port=n, host_ip=host_ip) for n in numbers
        )
    plan.send(web)
    return plan


def list_ranges(plan: Plan) -> list[str | int]:
    return sorted(f.key[0] for f in plan.facts if isinstance(f, Element) and f.map == "tcp_ranges")


def test_stopping_task_of_a_range_changes_few_entries() -> None:
    plan = plan_range((range(1000, 2001), ""))
    plan.take_changes()
    plan.set_leaving(["10.0.1.1"])
    assert sum(map(len, plan.take_changes())) < 20


def test_ranges_on_two_addresses_never_overlap() -> None:
    plan = plan_range((range(100, 200), "192.0.2.1"), (range(150, 250), "192.0.2.9"))
    assert list_ranges(plan) == ["100-249"]
    stale = [api.PortConfig(published_port=n, target_port=n) for n in range(200, 300)]
    plan.set_task("stale", [make_link(9)], stale)
    assert list_ranges(plan) == ["100-199", "250-299"]


def test_range_skips_a_port_of_the_machine() -> None:
    plan = plan_range((range(100, 200), ""))
    plan.set_machine_ports(frozenset({Published(api.PROTOCOL_TCP, 150)}))
    assert list_ranges(plan) == ["100-149", "151-199"]


def list_keys(plan: Plan, name: str) -> set[facts.Fields]:
    return {fact.key for fact in plan.facts if isinstance(fact, Element) and fact.map == name}


def test_network_that_0_4_0_encrypted_is_like_any_other() -> None:
    assert make_plans(encrypted=True)["n1"].facts == make_plans()["n1"].facts


def test_each_address_of_another_node_is_no_stranger() -> None:
    plan, nodes = FedPlan("n1"), [make_node(1), make_node(2), make_node(3, machine="m1")]
    nodes[0].address, nodes[1].address = "fd00::1", "fd00::2"
    plan.send(nodes=[*nodes, api.PeerNode(node_id="no router", number=4, address="192.0.2.2")])
    assert list_keys(plan, "machines6") == {("fd00::2",)}
    plan.send(removed_node_ids=["n2"])
    assert list_keys(plan, "machines") == {("192.0.2.2",), ("192.0.2.3",)}
    assert not list_keys(plan, "machines6")


@pytest.mark.parametrize("numbers", [range(80, 81), range(100, 200)])
@pytest.mark.parametrize("host_ip", ["192.0.2.1", "127.0.0.1", "fd00::1"])
def test_port_on_one_address_is_closed_on_all_others(numbers: range, host_ip: str) -> None:
    plan = plan_range((numbers, host_ip))
    routed = numbers if host_ip == "192.0.2.1" else ()
    assert list_keys(plan, "published_at") == {("tcp", number, host_ip) for number in routed}
    assert not list_keys(plan, "published")


@pytest.mark.parametrize(("other_ip", "is_routed"), [("192.0.2.9", False), ("127.0.0.1", True)])
def test_router_never_mixes_two_users_of_a_port_number(other_ip: str, is_routed: bool) -> None:
    plan = plan_range((range(80, 81), "192.0.2.1"))
    port = api.PortConfig(published_port=80, target_port=80, host_ip=other_ip)
    plan.set_task("other", [make_link(9)], [port])
    assert find_balanced(plan, "port_slots") == ({1, 2} if is_routed else set())


def test_range_ends_at_a_shifted_port_or_another_protocol() -> None:
    plan = make_plans()["n1"]
    ports = [api.PortConfig(published_port=n, target_port=n) for n in range(100, 200)]
    ports[0].target_port, ports[-1].protocol = 80, api.PROTOCOL_UDP
    plan.set_task("t1", [make_link(1)], ports)
    assert list_ranges(plan) == ["101-198"]


def test_ports_lead_only_to_the_primary_address() -> None:
    plan, web = make_plans()["n1"], make_web(1)
    links = web.backends[0].addresses
    links.add(network_id="net2", address="10.0.2.7/24")
    plan.send(web)
    plan.set_task("t1", links, [api.PortConfig(published_port=81, target_port=80)])
    assert list_keys(plan, "published") == {("tcp", 81), ("tcp", 8080)}
    assert find_balanced(plan, "port_slots") == {1}


def test_service_without_usable_tasks_has_no_entries() -> None:
    plan, web = make_plans()["n1"], make_web(2)
    web.services[0].service_name = web.backends[0].hostname = "web"
    web.backends[0].ready, web.backends[0].desired_state = False, api.TASK_STATE_SHUTDOWN
    plan.send(web)
    assert not list_keys(plan, "vips") | list_keys(plan, "ports")


def test_domain_address_leads_only_its_ports_to_ready_tasks() -> None:
    plan, web = FedPlan("n3"), make_web(1, 2)
    row = web.services[0]
    del row.ports[:], row.addresses[:]
    row.domain_address.CopyFrom(make_link(7, network=2))
    row.domain_ports[:], web.backends[1].ready = [80, 81], False
    networks = [make_network(1), make_network(2)]
    plan.send(web, nodes=map(make_node, (1, 2, 3)), networks=networks)
    elements = [fact for fact in plan.facts if isinstance(fact, Element)]
    assert {(one.map, *one.key) for one in elements if one.map in ("vips", "domain_ports")} == {
        ("domain_ports", "10.0.2.7", port) for port in (80, 81)
    }
    assert find_balanced(plan) == {1}


@pytest.mark.parametrize(
    ("numbers", "prefers", "near", "order"),
    [((1, 2, 3), True, 1, [3, 1, 2]), ((1, 3), False, 0, [1, 3]), ((3,), True, 0, [3])],
)
def test_domain_address_prefers_a_task_on_its_node(numbers, prefers, near, order) -> None:
    plan, web = FedPlan("n3"), make_web(*numbers)
    row = web.services[0]
    del row.ports[:], row.addresses[:]
    row.domain_address.CopyFrom(make_link(7, network=2))
    row.domain_ports[:], row.domain_prefers_same_node = [80], prefers
    plan.set_task("t3", [make_link(3)])
    plan.send(web, nodes=map(make_node, (1, 2, 3)), networks=[make_network(1), make_network(2)])
    chain = f"site_10.0.2.7_{near}_of_{len(order)}"
    assert Element("domain_ports", ("10.0.2.7", 80), (f"goto {chain}",)) in plan.facts
    for slot, number in enumerate(order):
        assert Element("slots", ("10.0.2.7", slot), (f"10.0.1.{number}",)) in plan.facts
    assert ("jump mark_near" in rules.chain_rules(chain)) == bool(near)


def test_proxy_network_opens_neither_its_subnet_nor_the_outside() -> None:
    network = make_network(2)
    network.spec.annotations.name = PROXY_NETWORK
    accepting = [
        one for one in rules.chain_rules(rules.name_network_chain(network)) if "accept" in one
    ]
    assert accepting == ["ct status dnat accept", 'iifname "vx*" oifname "t-*" accept']
