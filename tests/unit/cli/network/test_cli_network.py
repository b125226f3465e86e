"""Tests for `swarmctl network` and for the network flags of other commands."""

import json

import pytest

from swarm import api
from swarm.model.networks.networks import predefined_networks
from swarm.model.services.containers import container_id_of
from swarm.model.stacks.stacks import CONTAINER_NAME_LABEL


@pytest.fixture(autouse=True)
def web(cluster, manager, swarmctl):
    """Create four networks, and return a service with one task on the network `front`."""
    for words in ("front", "--label=keep spare", "--ingress ingress"):
        swarmctl("network", "create", *words.split())
    cluster.networks["host"] = api.Network(id="host", spec={"annotations": {"name": "host"}})
    spec = api.ServiceSpec(annotations={"name": "web"}, replicated={"replicas": 1})
    spec.task.networks.add(network_id="id-front", network_name="front", aliases=["www"])
    service = cluster.create(spec)
    service.addresses.add(network_id="id-front", address="10.0.1.2/24")
    (task,) = cluster.tasks.values()
    task.addresses.add(network_id="id-front", address="10.0.1.31/24")
    return service


def list_joined(spec):
    return [(joined.network_id, *joined.aliases) for joined in spec.task.networks]


def test_network_create_sends_every_flag(cluster, swarmctl):
    flags = "-d overlay --subnet 10.9.0.0/24 --gateway 10.9.0.9 --internal --attachable"
    done = swarmctl("network", "create", *flags.split(), "-o", "encrypted", "--label=a=b", "back")
    assert (done.out, done.err) == ("id-back\n", "")
    assert cluster.networks["id-back"].spec == api.NetworkSpec(
        annotations={"name": "back", "labels": {"a": "b"}},
        subnet="10.9.0.0/24",
        gateway="10.9.0.9",
        internal=True,
        attachable=True,
        options={"encrypted": ""},
    )


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("network create -d bridge x", "Use --driver overlay"),
        ("network create --subnet 10.1.0.0/24 --subnet 10.2.0.0/24 x", "only one subnet"),
        ("network create --ipv6 x", "not supported"),
        ("network rm nothing", "no such network"),
        ("network ls -f type=odd", "Invalid type filter: 'odd'"),
        ("network connect spare web", "service update --network-add spare"),
        ("service create --network alias=x demo", "name/id is not specified"),
        ("service create --network name=x,ip=10.0.0.9 demo", "invalid field key ip"),
        ("run --network-alias x demo", "needs --network"),
        ("run --ip 10.0.0.9 demo", "--ip needs --network"),
        ("init --force-new-cluster --data-path-port 5000", "can't be changed"),
    ],
)
def test_invalid_network_command_says_why(swarmctl, command, error):
    done = swarmctl(*command.split())
    assert done.code != 0
    assert error in done.err


@pytest.mark.parametrize(
    ("condition", "names"),
    [
        ("driver=overlay", "front ingress spare"),
        ("scope=local", "host"),
        ("type=builtin", "host"),
        ("dangling=true", "spare"),
        ("name=ron", "front"),
        ("label=keep", "spare"),
    ],
)
def test_network_ls_applies_filter(swarmctl, condition, names):
    assert (
        swarmctl("network", "ls", "-f", condition, "--format={{.Name}}").out.split()
        == names.split()
    )


def test_network_prune_keeps_used_and_builtin_networks(cluster, swarmctl):
    assert swarmctl("network", "prune", "-f", "--filter=label!=keep").out == ""
    assert swarmctl("network", "prune", "-f").out == "Deleted Networks:\nspare\n\n"
    assert set(cluster.networks) == {"host", "id-front", "id-ingress"}
    assert swarmctl("network", "rm", "--force", "spare").code == 0


def test_network_inspect_lists_only_live_tasks(cluster, swarmctl, web):
    cluster.nodes["m1"].node.description.data_path.address = "192.0.2.1"
    failed = cluster.add_task(web, 2, "w1", api.TASK_STATE_FAILED)
    failed.addresses.add(network_id="id-front", address="10.0.1.32/24")
    (shown,) = json.loads(swarmctl("network", "inspect", "-v", "front").out)
    assert [one["IPv4Address"] for one in shown["Containers"].values()] == ["10.0.1.31/24"]
    assert shown["Peers"] == [{"Name": "alpha", "IP": "192.0.2.1"}]
    assert shown["Services"]["web"]["VIP"] == "10.0.1.2"


def test_inspect_shows_addresses_that_traefik_reads(cluster, swarmctl):
    (service,) = json.loads(swarmctl("service", "inspect", "web").out)
    (task,) = json.loads(swarmctl("task", "inspect", *cluster.tasks).out)
    assert service["Spec"]["EndpointSpec"] == {"Mode": "vip"}
    assert service["Endpoint"]["VirtualIPs"] == [{"NetworkID": "id-front", "Addr": "10.0.1.2/24"}]
    (attachment,) = task["NetworksAttachments"]
    assert (attachment["Network"]["ID"], attachment["Addresses"]) == ("id-front", ["10.0.1.31/24"])
    assert "Networks: front\n" in swarmctl("service", "inspect", "--pretty", "web").out


@pytest.mark.parametrize(
    ("flag", "joined"),
    [
        ("--network-add=name=spare,alias=a,alias=b", [("id-front", "www"), ("spare", "a", "b")]),
        ("--network-add=name=front,alias=new", [("front", "new")]),
        ("--network-add=id", [("id-front", "www"), ("id",)]),
        ("--network-rm=front", []),
        ("--network-rm=id-fr", []),
        ("--network-rm=spare", [("id-front", "www")]),
    ],
)
def test_service_update_merges_networks(cluster, swarmctl, web, flag, joined):
    assert swarmctl("service", "update", "-d", flag, "web").code == 0
    assert list_joined(cluster.specs[web.id]) == joined


@pytest.mark.parametrize(
    ("state", "replicas"), [(api.TASK_STATE_RUNNING, 1), (api.TASK_STATE_COMPLETE, 0)]
)
def test_connect_changes_networks_but_reruns_no_job(cluster, swarmctl, state, replicas):
    job = swarmctl("run", "-d", "--net=id-front", "--network-alias=a", "demo").out.strip()
    list(cluster.tasks.values())[-1].status.state = state
    assert swarmctl("network", "connect", "--alias=b", "spare", job).code == 0
    assert list_joined(cluster.specs[job]) == [("id-front", "a"), ("id-spare", "b")]
    assert cluster.specs[job].replicated.replicas == replicas
    assert "already attached" in swarmctl("network", "connect", "spare", job).err
    assert swarmctl("network", "disconnect", "front", job).code == 0
    assert list_joined(cluster.specs[job]) == [("id-spare", "b")]


def test_project_container_connects_without_a_new_spec(cluster, swarmctl, web, monkeypatch):
    (task,) = cluster.tasks.values()
    task.status.state, task.hostname = api.TASK_STATE_RUNNING, "executor"
    cluster.specs[web.id].annotations.labels[CONTAINER_NAME_LABEL] = "exc1"
    for view in cluster.nodes.values():
        view.node.description.data_path.address = "192.0.2.1"

    def connect(_networks, service_id, network):
        cluster.services[service_id].connections.append(network)
        task.status.container.connected_network_ids.append(network.network_id)

    monkeypatch.setattr("swarm.client.client.Networks.connect", connect)
    for name in ("exc1", "executor", container_id_of(task.id)[:12]):
        done = swarmctl("network", "connect", "spare", name)
        assert (done.code, done.err) == (0, "")
    assert [(one.network_id, *one.aliases) for one in web.connections] == [("id-spare", "exc1")] * 3
    assert list_joined(cluster.specs[web.id]) == [("id-front", "www")]


def test_container_leaves_the_bridge_for_none_or_a_network(cluster, swarmctl):
    cluster.networks["bridge"] = predefined_networks()[0]
    job = swarmctl("run", "-d", "demo").out.strip()
    assert swarmctl("network", "disconnect", "bridge", job).code == 0
    assert list_joined(cluster.specs[job]) == [("none",)]
    assert swarmctl("network", "connect", "spare", job).code == 0
    assert swarmctl("network", "disconnect", "bridge", job).code == 0
    assert list_joined(cluster.specs[job]) == [("id-spare",)]
    published = swarmctl("run", "-d", "-p", "80:80", "demo").out.strip()
    assert "needs a network" in swarmctl("network", "disconnect", "bridge", published).err


def test_run_and_connect_send_fixed_addresses(cluster, swarmctl):
    job = swarmctl("run", "-d", "--net=id-front", "--ip=10.0.1.9", "demo").out.strip()
    assert swarmctl("network", "connect", "--ip=10.0.2.9", "spare", job).code == 0
    joined = cluster.specs[job].task.networks
    assert [each.fixed_address for each in joined] == ["10.0.1.9", "10.0.2.9"]


def test_connect_sends_driver_options(cluster, swarmctl):
    job = swarmctl("run", "-d", "demo").out.strip()
    assert swarmctl("network", "connect", "--driver-opt=a=b=c", "spare", job).code == 0
    assert cluster.specs[job].task.networks[0].driver_options == {"a": "b=c"}


def test_init_and_join_send_data_path_and_pools(manager, swarmctl):
    pools = ("--default-addr-pool=10.8.0.0/16,10.9.0.0/16", "--default-addr-pool-mask-length=26")
    swarmctl("init", "--data-path-addr=eth1", "--data-path-port=4790", *pools)
    swarmctl("join", "--data-path-addr=eth2", "--token=t", "n1")
    *_, init, _get_node, join = manager.requests
    assert (init.data_path_address, join.data_path_address) == ("eth1", "eth2")
    assert init.network == api.NetworkSettings(
        address_pools=["10.8.0.0/16", "10.9.0.0/16"], subnet_length=26, data_path_port=4790
    )
