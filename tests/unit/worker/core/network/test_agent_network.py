"""The agent keeps its router in step with assignments, its own tasks and other nodes' pings."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_interface

import pytest

from swarm import api
from swarm.model.cluster.scale import Scale
from swarm.model.networks.networks import LOCAL_SUBNET
from swarm.worker.core import effects, events
from swarm.worker.core.machine.conditions import STEADY_S
from swarm.worker.core.network.facts import DNS_ADDRESS, Element, Forward
from swarm.worker.core.network.reservations import Published
from swarm.worker.core.network.router_sync import REPAIR_PERIOD_S, RETRY_MAX_S
from swarm.worker.core.network.routes import compute_rank
from swarm.worker.core.network.state_machine import LEAVING_AFTER_END_S, PROXY_RELEASE_S
from swarm.worker.runtime.driver import Exit, HealthStatus, TaskNetwork

HERE, THERE = "10.0.1.11", "10.0.1.22"


def on_front(address: str) -> list[api.NetworkAddress]:
    return [api.NetworkAddress(network_id="n1", address=f"{address}/24", primary=True)]


def make_node(number: int) -> api.PeerNode:
    path = api.DataPath(address=f"192.0.2.{number}", port=2378, mtu=1500, machine=f"m{number}")
    path.wireguard_key = bytes([number])
    return api.PeerNode(node_id=f"node{number}", number=number, data_path=path)


def publish_tasks(world, *addresses: str) -> None:
    """Publish UDP port 53 with ready tasks at these addresses. Only HERE is on the agent's node."""
    service = api.IngressService(service_id="web")
    service.ports.add(protocol=api.PROTOCOL_UDP, published_port=53, target_port=53)
    world.manager.services, world.manager.backends = [service], []
    for address in addresses:
        task_id, node_id = ("t1", "node1") if address == HERE else (address, "node2")
        backend = api.IngressBackend(task_id=task_id, service_id="web", node_id=node_id, ready=True)
        backend.addresses.extend(on_front(address))
        world.manager.backends.append(backend)
    world.send_complete()
    world.settle()


def list_elements(world, name: str) -> list[Element]:
    return [fact for fact in world.kernel if isinstance(fact, Element) and fact.map == name]


def find_balanced(world) -> set[str | int]:
    return {element.value[0] for element in list_elements(world, "port_slots")}


def restart_agent(world, *, manager_up: bool) -> None:
    world.crash()
    world.done.clear()
    world.held.clear()
    world.manager_up = manager_up
    world.start()
    world.pass_time(1)


@pytest.fixture
def node(new_world):
    """Return a node with a router. A service runs task t1 here, and another task on node 2."""
    world = new_world(1)
    world.manager.nodes = [make_node(1), make_node(2)]
    spec = api.NetworkSpec(annotations=api.Annotations(name="front"))
    world.manager.networks = [
        api.Network(id="n1", spec=spec, subnet="10.0.1.0/24", gateway="10.0.1.254")
    ]
    world.data_path = make_node(1).data_path
    world.start()
    world.settle()
    world.assign("t1", addresses=on_front(HERE))
    world.pass_time(1)
    publish_tasks(world, HERE, THERE)
    assert find_balanced(world) == {HERE, THERE}
    world.done.clear()
    return world


def test_router_gets_its_number_before_routes_to_peers(new_world) -> None:
    world = new_world(1)
    world.manager.nodes = [make_node(1), make_node(2)]
    world.data_path = make_node(1).data_path
    world.held.add(effects.ReadRouter)  # The number arrives during the first read.
    world.start()
    world.settle()
    world.release(effects.ReadRouter)
    requests = [e for e in world.done if isinstance(e, effects.ReadRouter | effects.ChangeRouter)]
    assert requests[:2] == [effects.ReadRouter(0, 0), effects.ReadRouter(1, 0)]
    assert any(isinstance(fact, Forward) for fact in world.kernel)


def test_task_is_created_only_after_its_facts(node) -> None:
    node.held.add(effects.ChangeRouter)
    node.assign("t2", addresses=on_front("10.0.1.12"))
    node.pass_time(1)
    assert not node.of(effects.Prepare)
    node.release(effects.ChangeRouter)
    run = node.of(effects.Prepare)[0].run
    assert run.networks == (TaskNetwork("n1", "front", "10.0.1.12/24", "10.0.1.254", 1370, True),)
    assert run.container.dns.nameservers == [DNS_ADDRESS]


def test_running_task_gains_and_loses_a_connection(node) -> None:
    task = node.manager.tasks["t1"]
    task.connections.add(address={"network_id": "n2", "address": "10.0.2.11/24"})
    node.held.add(effects.ChangeRouter)
    node.send_change([task])
    node.pass_time(1)
    assert not node.of(effects.AddLinks)
    node.release(effects.ChangeRouter)
    node.pass_time(1)
    assert [one.address for one in node.of(effects.AddLinks)[0].networks] == ["10.0.2.11/24"]
    assert node.status("t1").container.connected_network_ids == ["n2"]
    restart_agent(node, manager_up=False)
    assert {one.key[1] for one in list_elements(node, "own")} == {HERE, "10.0.2.11"}
    task = node.manager.tasks["t1"]
    task.ClearField("connections")
    restart_agent(node, manager_up=True)
    assert [one.key[1] for one in list_elements(node, "own")] == [HERE]
    assert not node.status("t1").container.connected_network_ids
    assert not node.of(effects.Stop)


def test_only_task_without_networks_reports_a_local_address(node) -> None:
    node.assign("t2")
    node.pass_time(1)
    assert node.status("t1").state == api.TASK_STATE_RUNNING
    assert not node.status("t1").container.local_address
    assert node.status("t2").container.local_address == "10.213.0.2"


def test_task_waits_for_the_services_on_its_network(node) -> None:
    spec = api.ServiceSpec()
    spec.task.networks.add(network_id="n1")
    task = node.assign("t2", spec, addresses=on_front("10.0.1.12"))
    node.pass_time(1)
    assert not node.of(effects.Prepare)
    backend = api.IngressBackend(task_id="t2", node_id="node1", addresses=task.addresses)
    node.manager.backends.append(backend)
    node.send_complete()
    node.settle()
    assert node.of(effects.Start)


def test_task_waits_while_the_kernel_rejects_its_facts(node) -> None:
    node.kernel_rejects = lambda _: True
    node.assign("t2")
    node.pass_time(60)
    assert not node.of(effects.Prepare)
    assert len(node.of(effects.Warn)) == 1
    assert len(node.of(effects.ReadRouter)) < 20
    node.kernel_rejects = lambda _: False
    node.pass_time(RETRY_MAX_S + 1)
    assert node.status("t2").state == api.TASK_STATE_RUNNING


def test_step_that_always_fails_delays_nothing_else(node) -> None:
    node.kernel_rejects = lambda fact: isinstance(fact, Forward)
    node.manager.nodes.append(make_node(3))
    node.send_complete()
    node.pass_time(60)
    node.assign("t2")
    publish_tasks(node, HERE)
    assert node.of(effects.Start)
    assert find_balanced(node) == {HERE}


def test_task_with_an_address_is_rejected_without_a_router(world) -> None:
    world.assign("t1", addresses=on_front(HERE))
    world.pass_time(1)
    assert world.status("t1").state == api.TASK_STATE_REJECTED


def test_local_addresses_differ_and_survive_a_restart(node) -> None:
    # These two ids have the same CRC-32, so the search for an address starts at the same place.
    node.assign("plumless")
    node.assign("buckeroo")
    node.pass_time(1)
    assert len({each.run.networks[0].address for each in node.of(effects.Prepare)}) == 2
    node.exit("plumless", 0)
    node.pass_time(LEAVING_AFTER_END_S + 1)
    assert [key for kind, key in node.rows if kind == "local_address"] == ["buckeroo"]
    restart_agent(node, manager_up=True)
    assert not node.of(effects.ChangeRouter)


def test_adopted_task_keeps_its_name_servers(node) -> None:
    spec = api.ServiceSpec()
    spec.task.container.dns.nameservers.append("10.9.9.9")
    node.assign("t2", spec)
    node.pass_time(1)
    (before,) = node.of(effects.SetLocalTask)
    assert before.asker.nameservers == ["10.9.9.9"]
    restart_agent(node, manager_up=False)
    assert before in node.of(effects.SetLocalTask)


def test_host_port_is_redirected_only_once_it_is_bound(node) -> None:
    spec = api.ServiceSpec()
    spec.endpoint.ports.add(target_port=80, published_port=81, publish_mode=api.PUBLISH_MODE_HOST)
    node.held.add(effects.OpenPorts)
    node.assign("t2", spec)
    node.pass_time(1)
    assert Element("published", ("tcp", 81)) not in node.kernel
    node.release(effects.OpenPorts)
    assert Element("published", ("tcp", 81)) in node.kernel


def test_short_grace_period_still_waits_for_the_proxy(node) -> None:
    node.manager.services[0].domain_ports.append(80)
    node.send_complete()
    node.settle()
    network = node.core.network
    for drain_s in (0.5, 5.0):
        network.drain_task(api.Task(id="t1", service_id="web"), drain_s)
    node.pass_time(1)
    waits = [(one.timeout_s, one.domain_ports) for one in node.of(effects.WaitUntilQuiet)]
    assert waits == [(PROXY_RELEASE_S, (80,)), (5.0, (80,))]


def test_task_is_stopped_after_leaving_and_going_quiet(node) -> None:
    node.held |= {effects.ChangeRouter, effects.WaitUntilQuiet}
    node.want("t1", api.TASK_STATE_SHUTDOWN)
    node.pass_time(0.15)
    assert not node.of(effects.ChangeRouter)
    node.pass_time(0.1)
    assert not node.of(effects.WaitUntilQuiet)
    node.release(effects.ChangeRouter)
    assert Element("leaving", (HERE,)) in node.kernel
    assert node.of(effects.WaitUntilQuiet) == [effects.WaitUntilQuiet("t1", 4711, [HERE], 5.0)]
    assert not node.of(effects.Stop)
    node.release(effects.WaitUntilQuiet)
    assert node.of(effects.Stop)
    assert not node.of(effects.ClosePorts)


def test_task_stops_although_the_router_fails(node) -> None:
    node.kernel_rejects = lambda _: True
    node.want("t1", api.TASK_STATE_SHUTDOWN)
    node.pass_time(1)
    assert node.ended("t1")


def test_crashed_task_is_avoided_without_a_manager(node) -> None:
    restart_agent(node, manager_up=False)
    node.exit("t1", 1)
    node.pass_time(LEAVING_AFTER_END_S - 0.1)
    assert Element("leaving", (HERE,)) in node.kernel
    node.pass_time(0.2)
    assert not list_elements(node, "leaving")
    assert find_balanced(node) == {THERE}


def test_reused_address_gets_connections_immediately(node) -> None:
    node.exit("t1", 1)
    node.assign("t2", addresses=on_front(HERE))
    node.settle()
    assert not list_elements(node, "leaving")


def test_silent_node_is_avoided_until_it_answers(node) -> None:
    restart_agent(node, manager_up=False)
    assert node.of(effects.WatchPeers) == [effects.WatchPeers([2])]
    node.give(events.PeersSilent({2}))
    assert not node.of(effects.ForgetConnections)
    node.settle()
    assert find_balanced(node) == {HERE}
    assert node.of(effects.ForgetConnections) == [effects.ForgetConnections([THERE], [])]
    node.give(events.PeersSilent(set()))
    node.settle()
    assert find_balanced(node) == {HERE, THERE}


def test_displaced_task_keeps_its_flows_until_it_stops(node) -> None:
    node.config = replace(node.config, scale=Scale(balanced_tasks_max=1))
    restart_agent(node, manager_up=True)
    worse, better = sorted([THERE, "10.0.1.33"], key=lambda task: -compute_rank("node1", task))
    publish_tasks(node, worse)
    node.done.clear()
    publish_tasks(node, worse, better)
    assert find_balanced(node) == {better}
    assert not node.of(effects.ForgetConnections)
    node.manager.backends[0].ready = False
    node.send_complete()
    node.settle()
    assert node.of(effects.ForgetConnections) == [effects.ForgetConnections([worse], [])]


def test_only_changed_rows_are_saved_and_passed_on(node) -> None:
    publish_tasks(node, HERE, THERE)
    assert not node.of(effects.UpdateRoutes)
    node.done.clear()
    publish_tasks(node, HERE, THERE, "10.0.1.33")
    (update,) = node.of(effects.UpdateRoutes)
    assert not replace(update.changes, backends={})
    saved = [row.key for save in node.of(effects.Save) for row in save.puts if row.key]
    assert saved == list(update.changes.backends) == ["10.0.1.33"]


def test_row_that_is_listed_and_removed_stays(node) -> None:
    routes = api.Routes(backends=node.manager.backends[1:] * 2, removed_task_ids=[THERE, "t1"])
    node.receive(assignments=api.Assignments(incarnation=1, store_version=99, routes=routes))
    node.settle()
    assert find_balanced(node) == {THERE}


def test_udp_flows_are_forgotten_when_the_first_task_comes(node) -> None:
    publish_tasks(node)
    node.done.clear()
    publish_tasks(node, THERE)
    assert node.of(effects.ForgetConnections) == [effects.ForgetConnections([], [53])]


def test_unanswered_clients_leave_a_port_without_tasks(node) -> None:
    node.manager.services[0].ports[0].protocol = api.PROTOCOL_TCP
    node.send_complete()
    node.settle()
    assert node.of(effects.ForgetConnections) == [effects.ForgetConnections([], [53])]
    node.done.clear()
    publish_tasks(node)
    assert [effect.tcp_ports for effect in node.of(effects.ForgetConnections)] == [(53,)]


def test_connections_are_probed_once_after_each_return(node) -> None:
    def count_probes(state: api.NodeState.ValueType, changed_at_ns: int) -> int:
        status = api.NodeStatus(state=state, changed_at_ns=changed_at_ns)
        node.receive(info=api.SessionInfo(node=api.Node(status=status)))
        node.settle()
        return node.of(effects.ProbeConnections).count(effects.ProbeConnections([HERE]))

    assert count_probes(api.NODE_STATE_DOWN, 1) == 0
    assert count_probes(api.NODE_STATE_READY, 2) == 1
    assert count_probes(api.NODE_STATE_READY, 2) == 1
    assert count_probes(api.NODE_STATE_READY, 4) == 2


def test_preferred_task_gets_the_port_until_it_exits(node) -> None:
    node.manager.services[0].prefers_same_node = True
    node.send_complete()
    node.settle()
    assert find_balanced(node) == {HERE}
    node.exit("t1", 1)
    node.settle()
    assert find_balanced(node) == {THERE}


@pytest.mark.parametrize("manager_up", [True, False])
@pytest.mark.parametrize("database", ["current", "outdated", "lost"])
def test_restart_performs_no_step(node, database: str, manager_up: bool) -> None:
    node.assign("on-local")
    node.pass_time(1)
    if database == "outdated":
        node.held.add(effects.Save)
    publish_tasks(node, HERE, "10.0.1.33")
    if database == "lost":
        node.rows.clear()
    restart_agent(node, manager_up=manager_up)
    node.pass_time(REPAIR_PERIOD_S)
    assert node.of(effects.ReadRouter)
    assert not node.of(effects.ChangeRouter)


def test_empty_router_is_filled_without_a_manager(node) -> None:
    before, node.kernel = node.kernel, set()
    restart_agent(node, manager_up=False)
    assert node.kernel == before


def test_orphaned_facts_are_removed_once_a_manager_answers(node) -> None:
    node.kernel.add(Element("leaving", ("10.0.1.99",)))
    restart_agent(node, manager_up=False)
    assert list_elements(node, "leaving")
    node.manager_up = True
    node.pass_time(30)
    assert not list_elements(node, "leaving")


@pytest.mark.parametrize(
    "event",
    [
        events.RouterDisturbed(),
        events.PeersSilent({2, 99}),
        events.PortsReserved(frozenset(), frozenset()),
        events.BuildStarted("build"),
        events.Exited("t1", Exit(1, 0)),
        events.ShutDown(),
    ],
)
def test_urgent_change_does_not_wait_for_a_manager(node, event) -> None:
    node.kernel.add(unknown := Element("leaving", ("10.0.1.99",)))
    restart_agent(node, manager_up=False)
    node.give(events.PeersSilent(set()))
    node.settle()
    assert unknown in node.kernel
    node.held = {effects.Stop}
    node.give(event)
    node.pass_time(1)
    assert unknown not in node.kernel


def test_agent_without_a_database_never_empties_the_router(node) -> None:
    node.rows.clear()
    restart_agent(node, manager_up=False)
    node.give(events.RouterDisturbed())
    node.pass_time(1)
    assert not node.of(effects.ChangeRouter)


def test_damage_is_repaired_on_notice_and_periodically(node) -> None:
    before, node.kernel = node.kernel, set()
    node.give(events.RouterDisturbed())
    node.settle()
    assert node.kernel == before
    node.kernel = set()
    node.pass_time(REPAIR_PERIOD_S + 1)
    assert node.kernel == before


def test_port_of_the_machine_stays_its_own_after_a_restart(node):
    used = frozenset({Published(api.PROTOCOL_UDP, 53)})
    node.give(events.PortsReserved(used, used))
    node.settle()
    assert not list_elements(node, "published")
    restart_agent(node, manager_up=True)
    assert effects.ReservePorts(list(used)) in node.done
    assert not list_elements(node, "published")
    node.give(events.PortsReserved(used, frozenset()))
    node.settle()
    assert list_elements(node, "published")


def test_repair_is_one_line_in_the_log(node):
    node.kernel -= set(list_elements(node, "port_slots"))
    for _ in range(2):
        node.give(events.RouterDisturbed())
        node.settle()
    (line,) = (effect.message for effect in node.done if isinstance(effect, effects.Warn))
    assert "Repaired 2 of the router's routes and rules" in line


def test_task_without_network_avoids_the_machines_routes(node):
    node.give(events.RoutesChanged(["10.0.0.0/8"]))
    node.assign("t2")
    node.pass_time(1)
    assert any(str(each.key[0]).startswith("198.18.") for each in list_elements(node, "homes"))
    assert any("network front overlaps" in str(effect) for effect in node.done)


@pytest.mark.parametrize(("options", "expected"), [([], ["ndots:0"]), (["ndots:2"], ["ndots:2"])])
def test_short_names_come_first_unless_ndots_is_set(node, options, expected):
    node.assign("t2", api.ServiceSpec(task={"container": {"dns": {"options": options}}}))
    node.settle()
    assert node.of(effects.Prepare)[0].run.container.dns.options == expected


@pytest.mark.parametrize(
    ("ports", "networks", "health", "is_drained"),
    [
        ([{"target_port": 80}], [], HealthStatus.HEALTHY, True),
        ([{"target_port": 80}], [], HealthStatus.STARTING, False),
        ([{"target_port": 80}], [{"network_id": "none"}], HealthStatus.HEALTHY, False),
        ([], [], HealthStatus.HEALTHY, False),
    ],
)
def test_router_drains_only_a_task_that_had_clients(node, ports, networks, health, is_drained):
    node.health["t2"] = health
    node.assign("t2", api.ServiceSpec(endpoint={"ports": ports}, task={"networks": networks}))
    node.settle()
    node.withdraw("t2")
    node.pass_time(1)
    assert bool(node.of(effects.WaitUntilQuiet)) == is_drained


def test_task_with_an_address_listens_only_on_host_ports(node):
    spec = api.ServiceSpec()
    spec.endpoint.ports.add(target_port=80, published_port=8080)
    spec.endpoint.ports.add(target_port=80, published_port=81, publish_mode=api.PUBLISH_MODE_HOST)
    node.assign("t2", spec, addresses=on_front("10.0.1.12"))
    node.settle()
    assert [port.host_port for port in node.open_ports["t2"]] == [81]
    assert Element("published", ("tcp", 8080)) not in node.kernel


def test_restarted_agent_only_adopts_until_it_has_its_router(node):
    node.assign("ready", desired=api.TASK_STATE_READY)
    node.assign("web", api.ServiceSpec(endpoint={"ports": [{"target_port": 80}]}))
    node.pass_time(1)
    node.crash()
    node.want("ready", api.TASK_STATE_RUNNING)
    node.held = {effects.ReadRouter}
    node.start()
    node.settle()
    assert (node.waits, list(node.open_ports)) == ({"t1", "web"}, [])
    node.release(effects.ReadRouter)
    assert (node.waits, list(node.open_ports)) == ({"t1", "web", "ready"}, ["web"])


def test_build_is_isolated_before_it_continues(node):
    node.give(events.BuildStarted("build"))
    assert not node.of(effects.ResumeBuild)
    node.settle()
    network = node.of(effects.ResumeBuild)[0].network
    address = ip_interface(network.address)
    assert (str(address.network), network.gateway) == (LOCAL_SUBNET, str(address.network[1]))
    assert list_elements(node, "builds") == [Element("builds", (str(address.ip),))]
    assert (LOCAL_SUBNET,) in [each.key for each in list_elements(node, "nets")]
    node.give(events.BuildEnded("build"))
    node.settle()
    assert not list_elements(node, "builds")
    assert [len(each.asker.addresses) for each in node.of(effects.SetLocalTask)] == [1, 0]


def test_task_on_the_network_none_gets_no_link(node):
    node.assign("t2", api.ServiceSpec(task={"networks": [{"network_id": "none"}]}))
    node.settle()
    assert node.of(effects.Prepare)[0].run.networks == ()


def test_task_can_be_withdrawn_while_it_waits_for_links(node):
    node.assign("t2")
    node.withdraw("t2")
    node.settle()
    assert len(list_elements(node, "own")) == 1


def test_late_exit_does_not_block_a_reused_address(node):
    node.held = {effects.Stop}
    node.assign("t2", addresses=on_front(HERE))
    node.withdraw("t1")
    node.pass_time(1)
    node.release(effects.Stop)
    assert not list_elements(node, "leaving")


def test_flows_of_a_removed_task_are_forgotten(node):
    publish_tasks(node, HERE)
    assert node.of(effects.ForgetConnections) == [effects.ForgetConnections([THERE], [], (THERE,))]


def test_router_keeps_the_clusters_port_after_a_restart(node):
    node.send_change(data_path_port=7777)
    node.send_change()
    node.settle()
    assert node.of(effects.ReadRouter) == [effects.ReadRouter(1, 7777)]
    restart_agent(node, manager_up=False)
    assert node.of(effects.ReadRouter) == [effects.ReadRouter(1, 7777)]


def test_node_reports_only_the_problems_that_it_has(node):
    def measure(free_memory: int = 100, runtime_error: str = "") -> list[str]:
        for _ in range(2):
            node.pass_time(STEADY_S + 1)
            node.give(events.MachineMeasured([], events.Supply(free_memory, 100)))
            node.give(events.RuntimeChecked(runtime_error))
            node.receive(sent_at_ns=node.now_ns)
        return [api.ConditionKind.Name(each.kind) for each in node.description().conditions]

    assert measure(4, "no engine") == ["CONDITION_KIND_MEMORY", "CONDITION_KIND_RUNTIME"]
    assert measure(6) == ["CONDITION_KIND_MEMORY"]
    node.give(events.PeersSilent({2}))
    assert measure(7) == ["CONDITION_KIND_NETWORK"]
    node.kernel_rejects = lambda _: True
    node.give(events.PeersSilent(set()))
    assert measure(5) == ["CONDITION_KIND_NETWORK"]


def test_grpc_ports_get_a_rate_limit(node):
    assert Element("grpc_ports", (2382,)) in node.kernel


def test_task_waits_while_the_router_cannot_be_read(node):
    node._do_ReadRouter = lambda _: events.RouterFailed("no nft")
    restart_agent(node, manager_up=True)
    node.assign("t2")
    node.pass_time(1)
    assert len(node.of(effects.ReadRouter)) > 5
    assert not node.of(effects.Prepare | effects.ChangeRouter)


def test_large_service_forgets_the_flows_to_a_silent_node(node) -> None:
    node.config = replace(node.config, scale=Scale(balanced_tasks_max=2))
    restart_agent(node, manager_up=True)
    publish_tasks(node, HERE, THERE, "10.0.1.33")
    lost = find_balanced(node) - {HERE}
    node.give(events.PeersSilent({2}))
    node.settle()
    assert set(node.of(effects.ForgetConnections)[-1].addresses) >= lost


def test_new_network_that_overlaps_a_route_warns_once(node):
    node.manager.networks.append(api.Network(id="n2", subnet="10.8.1.0/24"))
    for _ in range(2):
        node.give(events.RoutesChanged(["10.8.0.0/16"]))
        node.send_complete()
    assert len(node.of(effects.Warn)) == 1
