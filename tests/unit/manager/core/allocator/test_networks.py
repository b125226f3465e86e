"""Networks from the request to the agent: addresses, placement and removal."""

import pytest

from swarm import api
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.controlapi.stacks import stack
from swarm.manager.core.controlapi.warnings.services import find_warnings_of_all
from swarm.manager.core.dispatcher.node_rows import NodeRows
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.planning.explanation import explain
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.store import Draft
from swarm.model.calls.rejections import ErrorKind
from swarm.model.networks.networks import ip_of
from swarm.model.stacks.stacks import COMPOSE_LABEL, RUN_LABEL, STACK_LABEL
from tests.support.cores.routed_cluster import (
    DNSRR,
    PUBLISHED,
    Agent,
    commit,
    create_network,
    create_service,
    deploy_shop,
    network_spec,
    report_path,
    service_spec,
    update_service,
)

FULL = "network back has no free address: 5 of 5 in use"


def addresses_of(tasks):
    return sorted(address.address for task in tasks for address in task.addresses)


def test_sixth_task_on_a_29_waits_with_the_reason(routed):
    create_network(routed, "back", subnet="10.9.0.0/29", gateway="10.9.0.3")
    web = create_service(routed, "web", "back", 6, DNSRR)
    assert addresses_of(routed.tasks(web)) == [f"10.9.0.{n}/29" for n in (1, 2, 4, 5, 6)]
    assert routed.pending(web) == FULL
    (waiting,) = explain(routed.store, api.ExplainRequest(service="web"), 0).waiting
    assert (waiting.tasks, waiting.advice) == (1, FULL)
    assert sum(info.total for info in routed.reconciler._scheduler.nodes) == 5
    with pytest.raises(InvalidRequest, match=FULL):
        create_service(routed, "db", "back")


def test_released_virtual_address_starts_a_waiting_task(routed):
    create_network(routed, "back", subnet="10.9.0.0/29")
    idle = create_service(routed, "idle", "back", 0)
    web = create_service(routed, "web", "back", 5, DNSRR)
    assert routed.pending(web) == FULL
    routed.remove_service(idle)
    assert (len(addresses_of(routed.tasks(web))), routed.pending(web)) == (5, "")


def test_down_node_keeps_addresses_until_it_is_removed(routed):
    create_network(routed, "back", subnet="10.9.0.0/29")
    web = create_service(routed, "web", "back", 5, DNSRR)
    routed.obey()
    routed.say_goodbye("a")
    assert routed.pending(web).startswith(f"{FULL}. Tasks on node a keep theirs")
    routed.remove_node("a")
    routed.obey()
    assert len(routed.running(web)) == 5


def test_addresses_come_from_the_range_but_skip_aux_ones(routed):
    aux = {"printer": "10.9.0.253", "far": "10.9.0.7"}
    create_network(
        routed, "back", subnet="10.9.0.0/24", ip_range="10.9.0.252/30", aux_addresses=aux
    )
    db = create_service(routed, "db", "back", 1, DNSRR, fixed_address="10.9.0.5")
    web = create_service(routed, "web", "back", 3, DNSRR)
    assert addresses_of(routed.tasks(db)) == ["10.9.0.5/24"]
    assert addresses_of(routed.tasks(web)) == ["10.9.0.252/24", "10.9.0.254/24"]
    assert routed.pending(web) == "network back has no free address: 2 of 2 in use"
    with pytest.raises(InvalidRequest, match="is an auxiliary address"):
        create_fixed(routed, "other", "10.9.0.7")


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"ip_range": "10.8.0.0/25"}, "must be a part of the subnet"),
        ({"ip_range": "x"}, "invalid ip-range"),
        ({"ip_range": "10.9.0.0/25", "subnet": ""}, "needs a subnet"),
        ({"aux_addresses": {"a": "10.8.0.2"}}, "invalid aux-address"),
        ({"aux_addresses": {f"a{n}": "10.9.0.2" for n in range(65)}}, "at most 64"),
    ],
)
def test_impossible_range_or_aux_address_is_refused(routed, fields, error):
    with pytest.raises(InvalidRequest, match=error):
        create_network(routed, "back", **{"subnet": "10.9.0.0/24"} | fields)


@pytest.mark.parametrize("links", [["a:b:c"], [":b"], ["a:b"] * 101])
def test_invalid_links_are_refused(routed, links):
    create_network(routed, "back")
    with pytest.raises(InvalidRequest, match="link"):
        create_service(routed, "web", "back", links=links)


def create_fixed(cluster, name="db", ip="10.9.0.5", replicas=1):
    return create_service(cluster, name, "back", replicas, fixed_address=ip)


def test_fixed_address_is_kept_free_while_its_service_stops(routed):
    create_network(routed, "back", subnet="10.9.0.0/29")
    db = create_fixed(routed, replicas=0)
    web = create_service(routed, "web", "back", 4, DNSRR)
    assert len(addresses_of(routed.tasks(web))) == 3
    routed.scale(db, 1)
    assert addresses_of(routed.tasks(db)) == ["10.9.0.5/29"]


@pytest.mark.parametrize("cause", ["crash", "update", "rolling drain", "lost node"])
def test_fixed_address_passes_to_the_next_task(routed, cause):
    create_network(routed, "back", subnet="10.9.0.0/24")
    db = create_fixed(routed)
    routed.obey()
    (old,) = routed.running(db)
    if cause == "crash":
        routed.report(old, api.TASK_STATE_FAILED)
    elif cause == "update":
        spec = service_spec(routed, "db", "back", fixed_address="10.9.0.5")
        spec.task.force_update = 1
        commit(routed, service.update(routed.store, db, 0, spec, ""))
        assert routed.pending(db) == "another task still has the address 10.9.0.5"
    elif cause == "rolling drain":
        drained = api.NodeSpec(
            availability=api.NODE_AVAILABILITY_DRAIN, drain={"max_unavailable": 1}
        )
        routed.change_node(old.node_id, lambda node: node.spec.MergeFrom(drained))
    else:
        routed.say_goodbye(old.node_id)
        assert f"Tasks on node {old.node_id} keep theirs" in routed.pending(db)
        routed.remove_node(old.node_id)
    routed.obey()
    routed.pass_time(6)
    routed.obey()
    (new,) = routed.running(db)
    assert (new.id != old.id, addresses_of([new])) == (True, ["10.9.0.5/24"])


@pytest.mark.parametrize(
    ("ip", "replicas", "error"),
    [
        ("10.9.0.5", 1, "already in use by service db"),
        ("10.9.0.6", 2, "Only one task at a time"),
        *(
            (ip, 1, "must be from 10.9.0.1 to")
            for ip in ("10.9.0.1", "10.9.0.255", "10.8.0.2", "x")
        ),
    ],
)
def test_impossible_fixed_address_is_refused(routed, ip, replicas, error):
    create_network(routed, "back", subnet="10.9.0.0/24")
    create_fixed(routed, replicas=0)
    with pytest.raises(InvalidRequest, match=error):
        create_fixed(routed, "other", ip, replicas)


def test_created_container_waits_for_its_predecessors_address(routed):
    create_network(routed, "back", subnet="10.9.0.0/24", attachable=True)
    specs = [service_spec(routed, name, "back", fixed_address="10.9.0.5") for name in "ab"]
    for spec, unstarted in zip(specs, (False, True), strict=True):
        spec.annotations.labels[RUN_LABEL], spec.unstarted = "true", unstarted
        commit(routed, service.create(routed.store, spec, routed.ids, ""))
        routed.obey()
    old, new = (routed.store.service_by_name(name).id for name in "ab")
    specs[1].unstarted = False
    with pytest.raises(InvalidRequest, match="already in use by service a"):
        service.update(routed.store, new, 0, specs[1], "")
    routed.scale(old, 0)
    routed.obey()
    commit(routed, service.update(routed.store, new, 0, specs[1], ""))
    routed.obey()
    assert addresses_of(routed.running(new)) == ["10.9.0.5/24"]
    assert not routed.store.service(new).addresses


def test_store_gives_a_fixed_address_to_one_of_two_requests(routed):
    create_network(routed, "back", subnet="10.9.0.0/24")
    specs = [
        service_spec(routed, name, "back", 0, DNSRR, fixed_address="10.9.0.5") for name in "ab"
    ]
    racing = [service.create(routed.store, spec, routed.ids, "") for spec in specs]
    codes = [result.code for result in routed.apply(racing).results]
    assert codes == [api.RESULT_OK, api.RESULT_ADDRESS_TAKEN]


def test_virtual_addresses_avoid_a_stacks_fixed_ones(routed):
    """The subnet has room for exactly six virtual and seven fixed addresses."""
    fixed = [f"10.9.0.{number}" for number in range(2, 9)]
    request = api.DeployStackRequest(
        name="shop", networks=[network_spec("back", subnet="10.9.0.0/28")]
    )
    request.services.extend(service_spec(routed, f"idle{n}", "back", 0) for n in range(6))
    request.services.extend(
        service_spec(routed, f"db{n}", "back", 1, DNSRR, fixed_address=ip)
        for n, ip in enumerate(fixed)
    )
    commit(routed, stack.deploy(routed.store, request, routed.ids, routed.now_ns, "")[0])
    assert addresses_of(routed.store.tasks()) == [f"{ip}/28" for ip in fixed]


def test_task_that_loses_a_race_for_an_address_waits(routed):
    create_network(routed, "back", subnet="10.9.0.0/29")
    routed.slow = True
    web = create_service(routed, "web", "back", 5, DNSRR)
    idle = create_service(routed, "idle", "back", 0)
    routed.deliver()
    held = addresses_of([*routed.tasks(web), routed.store.service(idle)])
    assert held == [f"10.9.0.{n}/29" for n in range(2, 7)]
    assert routed.pending(web) == FULL


@pytest.mark.parametrize(("prefix", "replicas", "rounds"), [(25, 100, 2), (29, 4, 100)])
def test_tasks_that_came_and_went_hold_no_address(routed, prefix, replicas, rounds):
    create_network(routed, "back", subnet=f"10.9.0.0/{prefix}")
    web = create_service(routed, "web", "back", 0, DNSRR)
    for _ in range(rounds):
        routed.scale(web, replicas)
        assert len(routed.store.addresses.holders_by_ip) == replicas
        routed.scale(web, 0)
        routed.obey()
    assert routed.store.addresses.holders_by_ip == {}
    assert routed.store.addresses.subnets_in_use() == []


@pytest.mark.parametrize(
    ("on", "endpoint", "expected"),
    [
        ("", None, ""),
        ("", PUBLISHED, "ingress"),
        ("host", PUBLISHED, ""),
        ("y x inner", PUBLISHED, "x y inner"),
        ("inner", PUBLISHED, "ingress inner"),
        ("y inner secret", PUBLISHED, "secret y inner"),
    ],
)
def test_primary_address_is_on_a_non_internal_network(routed, on, endpoint, expected):
    for name in ("x", "y", "inner", "secret"):
        create_network(routed, name, internal=name == "inner", encrypted=name == "secret")
    web = create_service(routed, "web", on, 1, endpoint)
    (task,) = routed.tasks(web)
    rows = [routed.store.get(api.Network, address.network_id) for address in task.addresses]
    assert [row.spec.annotations.name for row in rows] == expected.split()
    assert [address for address in task.addresses if address.primary] == task.addresses[:1]
    virtual_ips = routed.store.service(web).addresses
    assert sorted(each.network_id for each in virtual_ips) == sorted(row.id for row in rows)


def test_virtual_ip_on_ingress_lasts_as_long_as_the_port(routed):
    web = create_service(routed, "web", "", 1, PUBLISHED)
    (virtual,) = routed.store.service(web).addresses
    assert not Agent(routed, "a").services[web].addresses
    update_service(routed, web, "", 2, PUBLISHED)
    assert routed.store.service(web).addresses == [virtual]
    update_service(routed, web, "", 2)
    assert routed.store.addresses.is_free(ip_of(virtual))


def test_node_without_networks_runs_only_implicit_members(routed):
    report_path(routed, "a", lacks="swarmd isn't root")
    create_network(routed, "back")
    assert routed.spread(create_service(routed, "db", "back", None)) == {"b": 1, "c": 1}
    assert routed.spread(create_service(routed, "api", "back", 4)) == {"b": 2, "c": 2}
    web = create_service(routed, "web", "back", 3, implicit=True)
    assert {t.node_id: len(t.addresses) for t in routed.tasks(web)} == {"a": 0, "b": 1, "c": 1}


@pytest.mark.parametrize(
    ("fallback", "on", "reference", "runs"),
    [
        ("NONE", "", {}, False),
        ("NONE", "none", {}, True),
        ("DEFAULT_BRIDGE", "", {}, True),
        ("DEFAULT_BRIDGE", "back", {"implicit": True}, False),
        ("ENGINE_NETWORKS", "back", {}, True),
        ("ENGINE_NETWORKS", "back", {"fixed_address": "10.0.9.9"}, False),
    ],
)
def test_task_waits_unless_the_fallback_connects_it(routed, fallback, on, reference, runs):
    create_network(routed, "back", subnet="10.0.9.0/24")
    for name in "abc":
        report_path(routed, name, lacks="no nftables", fallback=f"NETWORK_FALLBACK_{fallback}")
    web = create_service(routed, "web", on, **reference)
    waiting = "no suitable node (network not available on 3 nodes): no nftables"
    assert routed.pending(web) == ("" if runs else waiting)
    report_path(routed, "b")
    assert routed.pending(web) == ""


def test_demo_node_gets_no_task_that_needs_a_container(routed):
    routed.change_node("a", lambda node: setattr(node.description.engine, "runtime", "demo"))
    assert routed.spread(create_service(routed, "web", "", 4)) == {"b": 2, "c": 2}


@pytest.mark.parametrize(
    "fields", [{"address": "2001:db8::1"}, {"mtu": 706}, {"mtu": 65_536}, {"port": 65_535}]
)
def test_unusual_data_path_reaches_other_nodes(routed, fields):
    report_path(routed, "a", **fields)
    assert Agent(routed, "b").nodes["a"].HasField("data_path")


@pytest.mark.parametrize(
    ("reported", "sent"),
    [("2001:db8::1", "2001:db8::1"), ("", ""), ("a.test", ""), ("::1%x }; flush ruleset", "")],
)
def test_only_a_valid_node_address_reaches_other_nodes(routed, reported, sent):
    routed.change_node("a", lambda node: setattr(node.status, "address", reported))
    assert Agent(routed, "b").nodes["a"].address == sent


@pytest.mark.parametrize(
    "fields",
    [
        {"address": "192.0.2.1 }; flush ruleset"},
        {"address": "fe80::1%x }; flush ruleset"},
        {"address": "192.0.2.1\n"},
        {"address": "192.0.2.0/24"},
        {"address": "::ffff:c000:201"},
        {"address": "0.0.0.0"},
        {"address": "255.255.255.255"},
        {"address": "2001:DB8::1"},
        {"wireguard_key": bytes(32)},
        {"lacks": "no VXLAN"},
        {"address": "224.0.0.1"},
        {"address": "example.com"},
        {"port": 65_536},
        {"mtu": 705},
        {"mtu": 65_537},
        {"wireguard_key": b"short"},
        {"wireguard_key": b""},
        {"machine": 'x"\n'},
        {"address": "; flush ruleset", "lacks": "nothing"},
    ],
)
def test_hostile_data_path_never_reaches_other_nodes(routed, fields):
    agent = Agent(routed, "b")
    assert agent.nodes["a"].data_path.address
    report_path(routed, "a", **fields)
    agent.receive()
    assert not agent.nodes["a"].HasField("data_path")
    create_network(routed, "back")
    assert "a" not in routed.spread(create_service(routed, "web", "back", 3))


def test_node_cannot_report_another_nodes_wireguard_key(routed):
    report_path(routed, "a", wireguard_key=b"a" * 32)
    rows, draft = NodeRows(Quarantine()), Draft(routed.store)
    for name, key in {"b": b"a" * 32, "a": b"a" * 32, "c": b"c" * 32}.items():
        description = api.NodeDescription(data_path=api.DataPath(wireguard_key=key))
        rows.record_heartbeat(api.NodeHeartbeat(node_id=name, description=description))
    rows.write_rows(draft, [], 0)
    keys = {node.id: node.description.data_path.wireguard_key for node in draft.nodes()}
    assert keys == {"a": b"a" * 32, "b": b"", "c": b"c" * 32}


@pytest.mark.parametrize(
    ("protocol", "number"),
    [
        (api.PROTOCOL_TCP, 5000),
        (api.PROTOCOL_TCP, 5001),
        (api.PROTOCOL_UDP, 2377),
    ],
)
def test_service_cannot_publish_a_port_of_the_cluster(routed, protocol, number):
    draft = Draft(routed.store)
    draft.create(api.Member(id="9", raft_id=9, address="a:5001", join_address="a:5000"))
    port = api.PortConfig(protocol=protocol, published_port=number, target_port=80)
    spec = service_spec(routed, "web", "", 1, api.EndpointSpec(ports=[port]))
    with pytest.raises(InvalidRequest, match=f"Port {number} carries the traffic between"):
        service.create(draft, spec, routed.ids, "")


def test_update_keeps_virtual_addresses_and_ignores_order(routed):
    for name in "xy":
        create_network(routed, name)
    web = create_service(routed, "web", "x")
    (before,) = routed.store.service(web).addresses
    update_service(routed, web, "y x")
    update_service(routed, web, "x y")
    assert routed.store.service(web).revision == 2
    assert before in routed.store.service(web).addresses


def test_rollback_to_a_removed_network_is_refused(routed):
    back = create_network(routed, "back")
    web = create_service(routed, "web", "back")
    update_service(routed, web, "")
    with pytest.raises(InvalidRequest, match="in use by the following service: web") as refused:
        networks.remove(routed.store, back.id, "")
    assert refused.value.kind == ErrorKind.IN_USE, "so that a prune skips the network"
    routed.pass_time(10)
    commit(routed, networks.remove(routed.store, back.id, ""))
    with pytest.raises(InvalidRequest, match="revision 1: network back was removed"):
        routed.roll_back(web)


def test_redeployed_subnet_skips_addresses_of_old_tasks(routed):
    deploy_shop(routed, subnet="10.9.0.0/29")
    agent = Agent(routed, "a")
    commit(routed, stack.remove(routed.store, "shop", "")[0])
    new = deploy_shop(routed, subnet="10.9.0.0/29")
    held = addresses_of([*routed.store.tasks(), routed.store.service(new)])
    assert held == [f"10.9.0.{n}/29" for n in range(2, 7)]
    agent.receive()
    assert len(agent.networks) == 1
    routed.obey()
    assert len(routed.running(new)) == 3


def test_implicit_network_is_large_enough_for_its_stack(routed):
    web = deploy_shop(routed, 300, implicit=True)
    assert len(addresses_of(routed.tasks(web))) == 300


def test_redeploy_may_change_attachable_but_not_internal(routed):
    deploy_shop(routed)
    deploy_shop(routed, 4, attachable=True)
    assert routed.store.get_by_name(api.Network, "shop_back").spec.attachable
    with pytest.raises(InvalidRequest, match="network shop_back: `internal` can't be changed"):
        deploy_shop(routed, internal=True)


@pytest.mark.parametrize(
    ("replicas", "of_service", "of_tasks"),
    [(1, ["shop-web-1"], ["shop-web-1"]), (2, [], ["shop-web-1", "shop-web-2"])],
)
def test_agents_get_docker_composes_container_names(routed, replicas, of_service, of_tasks):
    create_network(routed, "back")
    spec = service_spec(routed, "shop_web", "back", replicas)
    spec.annotations.labels.update({COMPOSE_LABEL: "true", STACK_LABEL: "shop"})
    commit(routed, service.create(routed.store, spec, routed.ids, ""))
    web = routed.store.service_by_name("shop_web").id
    agent = Agent(routed, routed.tasks(web)[0].node_id)
    assert agent.services[web].networks[0].aliases == of_service
    assert sorted(backend.alias for backend in agent.backends.values()) == of_tasks


@pytest.mark.parametrize(
    ("template", "hostnames"),
    [
        ("MQ-{{ .Task.Slot }}", ["mq-1", "mq-2"]),
        ("{{.Service.Name}}{{.Task.Slot}}", ["web1", "web2"]),
        ("{{range 1000}}{{end}}slow", ["", ""]),
    ],
)
def test_agents_get_hostnames_before_tasks_are_ready(routed, template, hostnames):
    create_network(routed, "back")
    spec = service_spec(routed, "web", "back", 2)
    spec.task.container.hostname = template
    commit(routed, service.create(routed.store, spec, routed.ids, ""))
    web = routed.store.service_by_name("web").id
    agent = Agent(routed, routed.tasks(web)[0].node_id)
    assert sorted(row.hostname for row in agent.backends.values() if not row.ready) == hostnames


def test_only_a_written_alias_is_public_and_causes_a_warning(routed):
    def create(name, *aliases):
        spec = service_spec(routed, name, "proxy", aliases=aliases)
        spec.annotations.labels[STACK_LABEL] = name.partition("_")[0]
        commit(routed, service.create(routed.store, spec, routed.ids, ""))
        key = routed.store.service_by_name(name).id
        public = Agent(routed, routed.tasks(key)[0].node_id).services[key].public_aliases
        warnings = find_warnings_of_all(routed.store, [routed.store.spec(key, 1)])
        return [one.name for one in public], [text.partition(". ")[0] for text in warnings]

    create_network(routed, "proxy")
    assert create("shop_db", "db", "db") == (["db"], [])
    assert create("blog_db", "db") == ([], [])
    assert create("wiki_pg", "pg", "DB") == (
        ["db"],
        ["The name db of service wiki_pg also belongs to service shop_db on network proxy"],
    )


def test_restarted_agent_keeps_its_port_for_other_nodes(routed):
    agent = Agent(routed, "b")
    report_path(routed, "a", port=0)
    agent.receive()
    assert agent.nodes["a"].data_path.port == 2377


def test_virtual_address_gives_way_to_a_fixed_one(routed):
    create_network(routed, "back", subnet="10.9.0.0/29")
    web = create_service(routed, "web", "back")
    (virtual,) = map(ip_of, routed.store.service(web).addresses)
    spec = service_spec(routed, "web", "back", fixed_address=virtual)
    routed.request(service.update(routed.store, web, 0, spec, ""))
    assert addresses_of(routed.running(web)) == [f"{virtual}/29"]


def test_virtual_address_of_another_service_cannot_be_fixed(routed):
    create_network(routed, "back", subnet="10.9.0.0/29")
    (virtual,) = routed.store.service(create_service(routed, "web", "back")).addresses
    with pytest.raises(InvalidRequest, match="already in use by service web"):
        create_fixed(routed, ip=ip_of(virtual))


def test_update_frees_the_previous_fixed_address(routed):
    create_network(routed, "back", subnet="10.9.0.0/24")
    db = create_fixed(routed)
    spec = service_spec(routed, "db", "back", fixed_address="10.9.0.6")
    routed.request(service.update(routed.store, db, 0, spec, ""))
    assert addresses_of(routed.tasks(create_fixed(routed, "other"))) == ["10.9.0.5/24"]
