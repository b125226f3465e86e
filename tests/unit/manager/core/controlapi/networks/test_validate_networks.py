"""Requests about networks are validated, and the store gives out no subnet or number twice."""

import random

import pytest

from swarm import api
from swarm.manager.core.allocator.subnets import default_ingress
from swarm.manager.core.controlapi import objects
from swarm.manager.core.controlapi.events.cluster_events import events_of
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.controlapi.networks.network_diagnosis import list_conflicts
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import RandomIds
from swarm.model.messages import copy_with
from swarm.model.networks.networks import fill_settings
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL, RUN_LABEL
from tests.support.cores.store import try_commit

IDS = RandomIds(random.Random(1).getrandbits)


def creation(store, name="back", **fields):
    spec = api.NetworkSpec(annotations=api.Annotations(name=name), **fields)
    return networks.create(store, spec, IDS, "")


def create(store, name="back", **fields):
    assert try_commit(store, creation(store, name, **fields)) == [api.RESULT_OK]
    return store.get_by_name(api.Network, name)


def service_creation(store, on="", aliases=(), labels=None, port=0, options=None):
    spec = api.ServiceSpec(annotations=api.Annotations(name="web", labels=labels))
    spec.task.container.image = "nginx"
    for name in on.split():
        spec.task.networks.add(network_id=name, aliases=aliases, driver_options=options)
    if port:
        spec.endpoint.ports.add(target_port=port)
    return service.create(store, spec, IDS, "")


def test_option_that_protects_a_network_is_refused(store):
    create(store, options={"com.docker.network.driver.mtu": "1400"})
    with pytest.raises(InvalidRequest, match="enable_icc=false is not supported"):
        creation(store, "other", options={"com.docker.network.bridge.enable_icc": "false"})


def test_chosen_subnet_avoids_networks_and_nodes(store):
    create(store, "wide", subnet="10.0.0.0/23")
    for address in ("10.0.2.15", "10.0.0.0/8"):
        try_commit(store, objects.create(api.Node(id=address, status={"address": address}), ""))
    network = create(store)
    assert (network.subnet, network.gateway) == ("10.0.3.0/24", "10.0.3.1")


def test_small_subnet_may_lie_next_to_a_node(store):
    pool = api.NetworkSettings(address_pools=["172.30.0.0/24"], subnet_length=26)
    try_commit(store, objects.create(api.Cluster(id="c", network=pool), ""))
    try_commit(store, objects.create(api.Node(id="n", status={"address": "172.30.0.9"}), ""))
    assert create(store).subnet == "172.30.0.64/26"


def add_node(store, routes, role=api.NODE_ROLE_MANAGER):
    name = f"node{len(store.nodes())}"
    node = api.Node(id=name, role=role, description={"hostname": name, "routes": routes})
    try_commit(store, objects.create(node, ""))


PRIVATE = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10"]


@pytest.mark.parametrize(
    ("of_manager", "of_worker", "subnet"),
    [
        (["10.0.0.0/16"], ["10.1.0.0/24"], "10.1.1.0/24"),
        (["0.0.0.0/0", "0.0.0.0/1", "nonsense"], [], "10.0.0.0/24"),
        (["10.0.0.0/8"], ["172.16.0.0/16"], "172.17.0.0/24"),
        (["10.0.0.0/16"], [*PRIVATE, "10.1.0.0/16"], "10.2.0.0/24"),
    ],
)
def test_chosen_subnet_avoids_the_routes_of_nodes(store, of_manager, of_worker, subnet):
    add_node(store, of_manager)
    add_node(store, of_worker, api.NODE_ROLE_WORKER)
    assert create(store).subnet == subnet


def test_worker_cannot_block_a_small_pool(store):
    pool = api.NetworkSettings(address_pools=["172.30.0.0/20"])
    try_commit(store, objects.create(api.Cluster(id="c", network=pool), ""))
    add_node(store, ["172.30.0.0/20"], api.NODE_ROLE_WORKER)
    assert create(store).subnet == "172.30.0.0/24"


def test_ingress_avoids_the_routes_of_nodes(store):
    assert default_ingress("c", ["10.0.0.0/16"]).subnet == "10.255.0.0/16"
    assert default_ingress("c", ["10.0.0.0/8"]).subnet == "100.64.0.0/16"
    add_node(store, ["10.255.3.0/24"])
    assert create(store, "ingress", ingress=True).subnet == "100.64.0.0/16"


def test_subnet_that_hides_a_route_needs_permission(store):
    add_node(store, [])
    add_node(store, ["10.0.0.0/16"], api.NODE_ROLE_WORKER)
    with pytest.raises(InvalidRequest, match=r"10\.0\.0\.0/16 on node node1.*--opt allow-overlap"):
        create(store, subnet="10.0.1.0/24")
    allowed = create(store, subnet="10.0.1.0/24", options={"allow-overlap": ""})
    assert not list_conflicts(store.nodes(), [allowed], {})


def test_doctor_reports_the_route_of_a_later_node(store):
    network = create(store)
    add_node(store, ["10.0.0.0/16"])
    (fault,) = list_conflicts(store.nodes(), [network], {})
    assert "10.0.0.0/24 of network back overlaps" in fault.problem


def test_pool_is_refused_only_if_routes_fill_it():
    settings = fill_settings(api.NetworkSettings(address_pools=["172.30.0.0/16"]))
    networks.check_settings(settings, ["172.30.0.0/24"])
    networks.check_settings(fill_settings(api.NetworkSettings()), ["10.0.0.0/8"])
    with pytest.raises(InvalidRequest, match="overlaps with this machine's routes"):
        networks.check_settings(settings, ["172.16.0.0/12"])


def test_address_pools_are_used_in_order_until_full(store):
    pools = api.NetworkSettings(address_pools=["172.30.0.0/25", "10.1.0.0/26"], subnet_length=26)
    try_commit(store, objects.create(api.Cluster(id="c", network=pools), ""))
    subnets = [create(store, name).subnet for name in "abc"]
    assert subnets == ["172.30.0.0/26", "172.30.0.64/26", "10.1.0.0/26"]
    with pytest.raises(InvalidRequest, match="no free /26 subnet"):
        create(store)


def test_one_of_two_overlapping_subnets_wins(store):
    conflicting = (
        creation(store, "a", subnet="10.1.0.0/16"),
        creation(store, "b", subnet="10.1.2.0/24"),
    )
    assert try_commit(store, *conflicting) == [api.RESULT_OK, api.RESULT_ADDRESS_TAKEN]
    with pytest.raises(InvalidRequest, match=r"overlaps with 10\.1\.0\.0/16 of network a"):
        create(store, "b", subnet="10.1.2.0/24")


def test_one_of_two_nodes_with_the_same_number_wins(store):
    conflicting = [objects.create(api.Node(id=name, number=5), "") for name in "ab"]
    assert try_commit(store, *conflicting) == [api.RESULT_OK, api.RESULT_ADDRESS_TAKEN]


@pytest.mark.parametrize(("order", "code"), [(1, api.RESULT_IN_USE), (-1, api.RESULT_NOT_FOUND)])
def test_joining_and_removing_a_network_exclude_each_other(store, order, code):
    network = create(store)
    conflicting = [service_creation(store, "back"), networks.remove(store, network.id, "")]
    assert try_commit(store, *conflicting[::order]) == [api.RESULT_OK, code]


def test_ingress_is_replaced_unless_a_port_is_published(store):
    create(store, "ingress", ingress=True)
    replacement = create(store, "ingress", ingress=True, subnet="10.255.0.0/24")
    assert list(store.rows(api.Network)) == [replacement]
    try_commit(store, service_creation(store, port=80))
    with pytest.raises(InvalidRequest, match="service web depends on it"):
        create(store, "other", ingress=True)
    assert try_commit(store, networks.remove(store, create(store).id, "")) == [api.RESULT_OK]


def test_creation_and_removal_are_events(store):
    try_commit(store, networks.remove(store, create(store).id, ""))
    events = [(e.kind, e.action) for e in events_of(store.changes_kept(), store)]
    assert events == [("network", "create"), ("network", "remove")]


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"name": "host"}, "pre-defined"),
        ({"name": "a;b"}, "is invalid"),
        ({"subnet": "10.1.0.5/24"}, "it should be 10.1.0.0/24"),
        ({"subnet": "fd00::/64"}, "Give an IPv4 range"),
        ({"subnet": "10.1.0.0/31"}, "at most 30"),
        ({"subnet": "10.213.4.0/24"}, "reserved for tasks without a network"),
        ({"subnet": "198.19.0.0/24"}, "reserved for the nodes' routers"),
        ({"gateway": "10.1.0.1"}, "needs a subnet"),
        ({"subnet": "10.1.0.0/24", "gateway": "10.1.0.255"}, "from 10.1.0.1 to 10.1.0.254"),
        ({"subnet": "10.1.0.0/24", "gateway": "x"}, "from 10.1.0.1 to 10.1.0.254"),
        ({"aux_addresses": {"a": "10.1.0.2"}}, "needs a subnet"),
        ({"subnet": "10.1.0.0/24", "aux_addresses": {"a b": "10.1.0.2"}}, "invalid aux-address"),
        ({"ingress": True, "attachable": True}, "ingress network can't be"),
        ({"ingress": True, "internal": True}, "ingress network can't be"),
    ],
)
def test_invalid_network_is_refused(store, fields, message):
    with pytest.raises(InvalidRequest, match=message):
        create(store, **fields)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"on": "missing"}, "network missing not found"),
        ({"on": "back back"}, "already attached"),
        ({"on": "back " * 128}, "already attached"),
        ({"on": "back " * 129}, "at most 128 networks"),
        ({"on": "back", "aliases": ["a"] * 101}, "at most 100 aliases"),
        ({"on": "back host"}, "can't be combined"),
        ({"on": "ingress"}, "cannot be explicitly attached"),
        ({"on": "none", "port": 80}, "can't publish ports"),
        ({"on": "back", "aliases": ["a b"]}, "not a valid DNS name"),
        ({"on": "back", "options": {"com.docker.network.endpoint.ifname": "a"}}, "not supported"),
        ({"on": "back", "labels": {RUN_LABEL: "true"}}, "not manually attachable"),
    ],
)
def test_invalid_reference_is_refused(store, fields, message):
    create(store)
    create(store, "ingress", ingress=True)
    with pytest.raises(InvalidRequest, match=message):
        service_creation(store, **fields)


@pytest.mark.parametrize(
    "fields", [{"address_pools": ["x"]}, {"subnet_length": 7}, {"data_path_port": 80}]
)
def test_invalid_cluster_settings_are_refused(fields):
    with pytest.raises(InvalidRequest):
        networks.check_settings(fill_settings(api.NetworkSettings(**fields)), ())


def test_service_without_ports_does_not_hold_the_ingress(store):
    ingress = create(store, "ingress", ingress=True)
    try_commit(store, service_creation(store))
    assert try_commit(store, networks.remove(store, ingress.id, "")) == [api.RESULT_OK]


def test_requests_about_existing_networks_are_checked(store, monkeypatch):
    network = create(store)
    with pytest.raises(InvalidRequest, match="already exists"):
        creation(store)
    with pytest.raises(InvalidRequest, match="host is a pre-defined network"):
        networks.remove(store, "host", "")
    spec = api.NetworkSpec(annotations={"name": "back", "labels": {"": "x"}})
    with pytest.raises(InvalidRequest, match="a label has no key"):
        networks.update(network, spec, "")
    monkeypatch.setattr(networks, "NETWORKS_MAX", 1)
    with pytest.raises(InvalidRequest, match="at most 1 networks"):
        creation(store, "other")


@pytest.mark.parametrize(
    ("fields", "labels"), [({"bridge": True}, {}), ({}, {ONE_OFF_OF_LABEL: "a"})]
)
def test_container_joins_a_bridge_or_its_services_network(store, fields, labels):
    network = create(store, **fields)
    spec = api.ServiceSpec(annotations={"labels": {RUN_LABEL: "true", **labels}})
    reference = spec.task.networks.add(
        network_name="back", aliases=["a"] * 100, links=["a:b"] * 100, driver_options={"own": "1"}
    )
    networks.resolve_references(store, spec)
    assert reference.network_id == network.id


@pytest.mark.parametrize(
    ("network", "fields", "message"),
    [
        ("host", {}, "no addresses of its own"),
        ("back", {"global_service": {}}, "Only one task"),
        (
            "back",
            {"replicated": {}, "rollback": {"order": api.UPDATE_ORDER_START_FIRST}},
            "Only one task",
        ),
    ],
)
def test_fixed_address_needs_a_subnet_and_a_single_task(store, network, fields, message):
    create(store)
    spec = api.ServiceSpec(**fields)
    spec.task.networks.add(network_id=network, fixed_address="10.0.0.5")
    with pytest.raises(InvalidRequest, match=message):
        networks.resolve_references(store, spec)


def test_update_changes_aliases_but_ignores_their_order(store):
    create(store)
    try_commit(store, service_creation(store, "back", aliases=["a", "b"]))
    key = store.service_by_name("web").id
    for given, stored in ((["b", "a"], ["a", "b"]), (["c", "a"], ["c", "a"])):
        spec = copy_with(store.current_spec(key))
        spec.task.networks[0].aliases[:] = given
        try_commit(store, service.update(store, key, 0, spec, ""))
        assert store.current_spec(key).task.networks[0].aliases == stored


@pytest.mark.parametrize(("on", "stored"), [("bridge", []), ("bridge front", ["front"])])
def test_bridge_is_the_network_of_a_spec_without_any(store, on, stored):
    create(store, "front")
    assert try_commit(store, service_creation(store, on, port=80)) == [api.RESULT_OK]
    spec = store.current_spec(store.service_by_name("web").id)
    assert [one.network_name for one in spec.task.networks] == stored
    assert networks.find_network(store, "bridge").subnet == "10.213.0.0/16"


@pytest.mark.parametrize("other", ["back", "host", "none"])
def test_bridge_is_refused_if_no_network_replaces_it(store, other):
    create(store, internal=True)
    with pytest.raises(InvalidRequest, match="can't be combined"):
        service_creation(store, f"bridge {other}")
