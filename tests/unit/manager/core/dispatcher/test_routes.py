"""Which routes reach which agent and when, also after it has reconnected."""

import random

import pytest

from swarm import api
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.dispatcher.route_feeds import QUEUES_FULL_MAX_S
from swarm.model.messages import copy_with
from swarm.model.networks.networks import OVERLAP_OPTION
from tests.support.cores.routed_cluster import (
    DNSRR,
    PUBLISHED,
    Agent,
    Manager,
    allow_domains,
    commit,
    create_network,
    create_service,
    deploy_shop,
    report_path,
    service_spec,
    update_service,
)
from tests.support.sweeps import sample


@pytest.fixture
def web(routed):
    """Return the id of a service that runs on a and b, on a network that c has no task on."""
    create_network(routed, "back")
    routed.set_availability("c", api.NODE_AVAILABILITY_PAUSE)
    service_id = create_service(routed, "web", "back", 2)
    routed.obey()
    return service_id


def fail_task(cluster, service_id, node_id="a"):
    (task,) = (task for task in cluster.running(service_id) if task.node_id == node_id)
    cluster.report(task, api.TASK_STATE_FAILED)
    return task.id


def late_task_ids(agent):
    return [key for send in agent.sends for key in send.message.assignments.late_task_ids]


def test_only_the_changed_rows_reach_only_their_network(routed, web):
    member, stranger = Agent(routed, "b"), Agent(routed, "c")
    assert (len(member.backends), stranger.backends, stranger.services) == (2, {}, {})
    failed_id = fail_task(routed, web)
    routes = member.receive()
    assert (routes.removed_task_ids, len(routes.backends), routes.services) == ([failed_id], 1, [])
    assert not stranger.manager.flush()


@pytest.mark.parametrize("other", ["starting", "unhealthy"])
def test_unhealthy_task_is_ready_only_if_none_is_healthy(routed, other):
    spec = routed.spec(2)
    spec.MergeFrom(api.ServiceSpec(annotations={"name": "web"}, endpoint=PUBLISHED))
    spec.task.container.health_is_advisory = True
    commit(routed, service.create(routed.store, spec, routed.ids, ""))
    routed.obey()
    first, second = routed.running(next(iter(routed.store.services())).id)
    agent = Agent(routed, "c")

    def report(task, health):
        at_ns = routed.store.task(task.id).status.timestamp_ns + 1
        routed.report(task, api.TASK_STATE_RUNNING, at_ns, health=health)
        agent.receive()
        assert Agent(routed, "c").backends == agent.backends  # A new manager has the same rows.
        return {key for key, row in agent.backends.items() if row.ready}

    assert report(first, other) == {second.id}
    assert report(second, "unhealthy") == {first.id, second.id}
    assert report(first, "healthy") == {first.id}
    routed.slow = True
    routed.report(first, api.TASK_STATE_FAILED)
    agent.receive()
    assert agent.backends[second.id].ready


def test_node_stays_on_the_network_while_its_task_is_replaced(routed, web):
    agent = Agent(routed, "a")
    routed.slow = True
    failed_id = fail_task(routed, web)
    assert agent.receive() == api.Routes(removed_task_ids=[failed_id])


def test_large_topic_travels_in_the_answer_to_a_heartbeat(routed, web):
    agent = Agent(routed, "b", Manager(routed, prompt_listeners_max=1))
    failed_id = fail_task(routed, web)
    assert not agent.manager.flush()
    assert agent.send_heartbeat().removed_task_ids == [failed_id]
    assert agent.send_heartbeat() == api.Routes()
    assert agent.hello.routes_version == routed.store.store_version


def test_new_published_task_is_told_to_its_small_network_now(routed, web):
    manager = Manager(routed, prompt_listeners_max=2)
    agents = [Agent(routed, node_id, manager) for node_id in "abc"]
    create_service(routed, "front", "back", 1, PUBLISHED)
    assert manager.flush() == {"a", "b"}
    assert not any(map(late_task_ids, agents))


@pytest.mark.parametrize(("listeners_max", "waits"), [(1, True), (2, False)])
def test_task_waits_for_heartbeats_only_on_a_large_network(routed, web, listeners_max, waits):
    agent = Agent(routed, "a", Manager(routed, prompt_listeners_max=listeners_max))
    for replicas, count in ((4, 1), (0, 2)):
        routed.scale(web, replicas)
        agent.receive()
        assert len(late_task_ids(agent)) == (count if waits else 0)
        routed.obey()


def test_agent_resumes_with_another_manager(routed, web):
    agent, other = Agent(routed, "b"), Manager(routed)
    agent.disconnect()
    failed_id = fail_task(routed, web)
    routes = agent.connect(other)
    assert (routes.complete, routes.removed_task_ids, routes.nodes) == (False, [failed_id], [])


@pytest.mark.parametrize("cause", ["restart", "pause", "new cluster", "foreign network"])
def test_agent_that_cannot_resume_gets_everything(routed, web, cause):
    agent = Agent(routed, "b")
    agent.disconnect()
    fail_task(routed, web)
    manager = Manager(routed) if cause == "restart" else agent.manager
    if cause == "pause":
        manager.now += 11 * 60
        create_network(routed, "other")
    elif cause == "new cluster":
        routed.propose(lambda draft: draft.replace(copy_with(draft.cluster(), incarnation=1)))
    elif cause == "foreign network":
        agent.hello.routed_networks.ids.append(create_network(routed, "other").id)
    assert agent.connect(manager).complete
    assert agent.rows == Agent(routed, "b").rows


@pytest.mark.parametrize("changes_manager", [False, True])
def test_removed_stack_stays_routed_while_its_tasks_stop(routed, changes_manager):
    old = deploy_shop(routed)
    routed.obey()
    agent = Agent(routed, "a")
    commit(routed, stack.remove(routed.store, "shop", "")[0])
    new = deploy_shop(routed)
    agent.receive()
    if changes_manager:
        assert not agent.connect(Manager(routed)).complete
    assert sorted(agent.networks.values()) == ["10.0.0.0/24", "10.0.1.0/24"]
    assert [row.ready for row in agent.backends.values() if row.service_id == old] == [False] * 3
    routed.obey()
    agent.receive()
    assert (list(agent.networks.values()), list(agent.services)) == (["10.0.1.0/24"], [new])


def test_large_messages_wait_for_room_in_the_queues(routed):
    manager = Manager(routed, large_message_rows=2, queued_bytes_max=1)
    a, b, c = (Agent(routed, node_id, manager) for node_id in "abc")
    assert [bool(agent.nodes) for agent in (a, b, c)] == [True, False, False]
    assert c.sends[0].message.HasField("info")
    assert c.send_heartbeat() == api.Routes()
    manager.sessions.large_message_sent("a")
    assert manager.flush() == {"b"}
    b.disconnect()
    assert c.receive().complete


def test_full_queues_delay_no_small_message(routed):
    manager = Manager(routed, large_message_rows=2, queued_bytes_max=1)
    manager.now = 100.0
    a, b = (Agent(routed, node_id, manager) for node_id in "ab")
    report_path(routed, "c", address="192.0.2.200")
    assert [row.node_id for row in a.receive().nodes] == ["c"]
    assert not b.nodes
    b.disconnect()
    manager.sessions.large_message_sent("a")
    assert Agent(routed, "c", manager).nodes


def test_agent_that_never_reads_delays_others_only_briefly(routed):
    manager = Manager(routed, large_message_rows=2, queued_bytes_max=1)
    _, b = (Agent(routed, node_id, manager) for node_id in "ab")
    assert not b.nodes
    manager.now += QUEUES_FULL_MAX_S / 2
    assert not manager.flush()
    manager.now += QUEUES_FULL_MAX_S / 2
    assert b.receive().complete
    manager.sessions.large_message_sent("a")
    assert not Agent(routed, "c", manager).nodes


def test_all_nodes_learn_the_tasks_once_a_port_is_published(routed, web):
    stranger = Agent(routed, "c")
    routed.slow = True
    update_service(routed, web, "back", 2, PUBLISHED)
    stranger.receive()
    assert len(stranger.backends) == 2


def test_node_leaves_a_network_with_its_last_task(routed, web):
    agent = Agent(routed, "a")
    assert agent.services[web].addresses == routed.store.service(web).addresses
    routed.set_availability("a", api.NODE_AVAILABILITY_DRAIN)
    routed.obey()
    assert not agent.receive().complete
    assert (agent.services, agent.backends, agent.hello.routed_networks.ids) == ({}, {}, [])


def test_service_row_follows_the_label_for_the_same_node(routed, web):
    agent = Agent(routed, "a")
    assert not agent.services[web].prefers_same_node
    spec = copy_with(routed.store.spec(web, routed.store.service(web).revision))
    spec.annotations.labels["swarm.ports.prefer-same-node"] = "true"
    commit(routed, service.update(routed.store, web, 0, spec, ""))
    agent.receive()
    assert agent.services[web].prefers_same_node


def test_tasks_of_a_down_or_removed_node_have_no_route(routed, web):
    agent = Agent(routed, "a")
    routed.slow = True
    for state, node_ids in ((api.NODE_STATE_DOWN, ["a"]), (api.NODE_STATE_READY, ["a", "b"])):
        routed.change_node("b", lambda node, state=state: setattr(node.status, "state", state))
        agent.receive()
        assert sorted(row.node_id for row in agent.backends.values()) == node_ids
    routed.propose(lambda draft: draft.delete(api.TABLE_NODE, "b"))
    agent.receive()
    assert (sorted(agent.nodes), len(agent.backends)) == (["a", "c"], 1)


@pytest.mark.parametrize("kept", [{}, {OVERLAP_OPTION: ""}])
def test_labels_and_options_of_a_network_reach_no_node(routed, kept):
    agent, network = Agent(routed, "a"), api.Network(id="n", subnet="10.9.0.0/24")
    network.spec.options.update(kept)
    full = copy_with(network)
    full.spec.annotations.labels["owner"] = full.spec.options["owner"] = "alice"
    network.spec.annotations.name = full.spec.annotations.name = "back"
    routed.propose(lambda draft: draft.create(full))
    assert agent.receive().networks == [network]


@pytest.mark.parametrize("seed", sample(range(5)))
def test_changes_from_any_manager_match_a_new_session(routed, seed):
    rng = random.Random(seed)
    for name in "xy":
        create_network(routed, name)
    keys = [create_service(routed, name, "") for name in ("web", "db", "api")]
    managers = [Manager(routed), Manager(routed, prompt_listeners_max=1, deletions_kept_s=3)]
    agent = Agent(routed, "a", managers[0])
    for _ in range(60):
        on, endpoint = rng.choice(["", "x", "y", "x y"]), rng.choice([None, DNSRR, PUBLISHED])
        update_service(routed, rng.choice(keys), on, rng.randrange(3), endpoint)
        routed.obey(rng.randrange(6))
        if rng.random() < 0.3:
            agent.disconnect()
            agent.connect(rng.choice(managers))
        if rng.random() < 0.6:
            agent.receive()
            agent.send_heartbeat()
            assert agent.rows == Agent(routed, "a").rows
            routed.followers.pop()


def test_proxy_node_gets_a_service_only_while_it_has_a_domain(routed, web):
    network = allow_domains(routed)
    routed.set_availability("c", api.NODE_AVAILABILITY_ACTIVE)
    create_service(routed, "proxy", network.id, 1)
    routed.obey()
    agent = Agent(routed, "c")
    for ports in ([80], [80, 81], []):
        spec = service_spec(routed, "web", "back", 2)
        spec.domains.extend(api.Domain(name=f"p{port}.org", port=port) for port in ports)
        commit(routed, service.update(routed.store, web, 0, spec, ""))
        routed.obey()
        agent.receive()
        assert Agent(routed, "c").rows == agent.rows  # A new manager has the same rows.
        row = agent.services.get(web, api.IngressService())
        assert list(row.domain_ports) == ports
        assert row.domain_address.network_id == (network.id if ports else "")
        assert sum(one.service_id == web for one in agent.backends.values()) == (2 if ports else 0)
