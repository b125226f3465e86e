"""Networks behave the same on oci, on Docker and on a local cluster."""

import itertools
import json
import socket
from collections import Counter
from functools import partial

import pytest

from swarm.worker.core.network.facts import DNS_ADDRESS, wireguard_address
from swarm.worker.core.network.rules import VXLAN_PORT
from tests.support.networks.callers import LookupFailedError
from tests.support.networks.lab import IMAGE, OUTSIDE_NAME, Lab, deploy
from tests.support.networks.packets import (
    assert_refused,
    build_datagram,
    open_inbox,
    send_raw,
    send_vxlan,
)
from tests.support.networks.traffic import (
    PORTS,
    Target,
    list_published,
    wait_for_kernel_path,
    wait_until_balanced,
)
from tests.support.waiting import until


@pytest.mark.usefixtures("refusing_machines")
def test_only_tasks_that_share_a_network_reach_each_other(lab: Lab) -> None:
    for network in "abc":
        lab.swarmctl(f"network create -d overlay {network}")
    # The letters of a service's name are its networks.
    replicas = {"a": 3, "b": 2, "c": 3, "ab": 1}
    for name, count in replicas.items():
        networks = " ".join(f"--network {network}" for network in name)
        lab.create_service(name, f"--replicas {count} {networks}")
    tasks = {name: lab.wait_for_tasks(name, count) for name, count in replicas.items()}

    for caller, name in itertools.product(itertools.chain(*tasks.values()), tasks):
        if caller.address_by_network.keys() & set(name):
            wait_until_balanced([Target(caller, name)], tasks[name])
        else:
            with pytest.raises(LookupFailedError, match="NXDOMAIN"):
                caller.resolve(name)
        for task, network in itertools.product(tasks[name], name):
            address = task.address_by_network[network]
            if network in caller.address_by_network:
                assert caller.ask(address) == (task.id, caller.address_by_network[network])
            else:
                assert_refused(caller, address)
                assert_refused(caller, lab.find_virtual_address(name, network))


def test_forged_packets_reach_no_task(lab: Lab) -> None:
    for name in ("victim", "attacker"):
        lab.swarmctl(f"network create -d overlay {name}")
        lab.create_service(name, f"--mode global --network {name}")
    victim, friend, *_ = lab.wait_for_tasks("victim", 5)
    attackers = lab.wait_for_tasks("attacker", 5)
    source, address = (task.address_by_network["victim"] for task in (friend, victim))
    wait_until_balanced([Target(friend, address)], [victim])
    number = lab.client.nodes.get(victim.node.name).node.number
    forged, genuine = (build_datagram(source, address, text) for text in (b"forged", b"genuine"))

    with open_inbox(victim) as inbox:
        for attacker in attackers:
            send_raw(attacker, address, forged)
            for router in (DNS_ADDRESS, wireguard_address(number)):
                send_vxlan(attacker, router, VXLAN_PORT, number, forged)
        # Another node's address gives no right either, so a stranger gains nothing by forging it.
        senders = (*attackers, lab.outside, friend.node)
        for sender, port in itertools.product(senders, (2377, 2378, VXLAN_PORT)):
            send_vxlan(sender, victim.node.address, port, number, forged)

        # The same packet arrives from a sender with the right, which shows that it is valid.
        send_raw(friend, address, genuine)
        assert inbox.recv(100) == b"genuine"


def test_internal_network_reaches_nothing_outside(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay front")
    lab.swarmctl("network create -d overlay --internal back")
    lab.create_service("web", "--network front")
    lab.create_service("db", "--replicas 2 --network back")
    (web,), tasks = lab.wait_for_tasks("web", 1), lab.wait_for_tasks("db", 2)

    assert web.ask(OUTSIDE_NAME) == ("outside", web.node.address)
    wait_until_balanced([Target(task, "db") for task in tasks], tasks)
    for task in tasks:
        assert_refused(task, lab.outside.address)
        assert_refused(task, lab.managers[0].address, 2377)
        with pytest.raises(LookupFailedError):
            task.resolve(OUTSIDE_NAME)


def test_published_port_gives_internal_service_no_way_out(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay --internal back")
    lab.create_service("db", "--network back -p 8080:80")
    lab.create_service("web", "-p 8081:80")
    (db,), (web,) = lab.wait_for_tasks("db", 1), lab.wait_for_tasks("web", 1)

    wait_until_balanced(list_published(lab), [db])
    assert web.ask(OUTSIDE_NAME).task_id == "outside"
    assert_refused(db, lab.outside.address)
    assert db.try_asking(lab.outside.address, udp=True) is None
    assert db.try_resolving(OUTSIDE_NAME) == []


def test_route_through_a_task_never_leads_around_it(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay front")
    lab.create_service("vpn", "--network front")
    lab.create_service("app", "--network front -p 8080:80")
    (vpn,), (app,) = lab.wait_for_tasks("vpn", 1), lab.wait_for_tasks("app", 1)
    own, virtual = vpn.address_by_network["front"], lab.find_virtual_address("vpn", "front")
    wait_until_balanced([Target(app, "vpn")], [vpn])
    assert app.ask(OUTSIDE_NAME).task_id == "outside"

    def assert_stays_inside(next_hop: str) -> None:
        app.run(f"ip neigh flush to {next_hop} && ip route replace default via {next_hop}")
        assert_refused(app, lab.outside.address)
        assert app.try_asking(lab.outside.address, udp=True) is None
        assert app.try_resolving(OUTSIDE_NAME) == []
        assert app.resolve("app") == [lab.find_virtual_address("app", "front")]
        wait_until_balanced(list_published(lab), [app])

    assert_stays_inside(own)
    assert_stays_inside(virtual)
    assert vpn.ask(OUTSIDE_NAME).task_id == "outside"
    lab.scale_service("vpn", 0)
    lab.wait_for_tasks("vpn", 0)
    assert_stays_inside(own)


def describe_server(**settings: object) -> dict[str, object]:
    """Return a Compose service of the test server that runs on the node n1."""
    return {
        "image": IMAGE,
        "volumes": ["/usr:/usr:ro"],
        "environment": {"TASK_ID": "{{.Task.ID}}"},
        "stop_grace_period": "0s",
        "deploy": {"placement": {"constraints": ["node.hostname == n1"]}},
        **settings,
    }


def test_stack_gets_its_own_service_on_a_shared_network(lab: Lab) -> None:
    """All tasks share a node, because Docker's own resolver knows the hostnames there."""
    lab.swarmctl("network create -d overlay proxy")
    shared = {"networks": {"proxy": {"external": True}}}
    shop = {"db": describe_server(networks={"proxy": {"aliases": ["orders"]}}, hostname="db")}
    wiki = {"app": describe_server(networks=["default", "proxy"]), "db": describe_server()}
    deploy(lab, "shop", json.dumps({"services": shop, **shared}))

    deploy(lab, "wiki", json.dumps({"services": wiki, **shared}))

    (app,), (own,) = lab.wait_for_tasks("wiki_app", 1), lab.wait_for_tasks("wiki_db", 1)
    assert app.resolve("db") == [lab.find_virtual_address("wiki_db", "wiki_default")]
    assert app.resolve("shop_db") == [lab.find_virtual_address("shop_db", "proxy")]
    assert app.resolve("orders") == app.resolve("shop_db")
    with pytest.raises(LookupFailedError):
        app.resolve("db.proxy")
    hostname = lab.swarmctl("exec wiki_db.1 busybox hostname").strip()
    assert app.resolve(hostname) == [own.address_by_network["wiki_default"]]


def test_own_name_servers_are_asked_from_the_task(lab: Lab) -> None:
    """The task is on an internal network, so it reaches only the resolver on its own loopback."""
    lab.swarmctl("network create -d overlay --internal back")
    lab.create_service("web", f"--network back --dns {lab.outside.address} --dns 127.0.0.1")
    (task,) = lab.wait_for_tasks("web", 1)

    with task.serving_name("mail.example", "192.0.2.7"):
        assert until(lambda: task.try_resolving("mail.example")) == ["192.0.2.7"]
        with pytest.raises(LookupFailedError, match="NXDOMAIN"):
            task.resolve(OUTSIDE_NAME)


def test_published_ports_balance_and_keep_client_address(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay front")
    lab.create_service("web", f"--replicas 3 --network front {PORTS}")
    tasks = lab.wait_for_tasks("web", 3)
    wait_until_balanced(list_published(lab), tasks)
    if all(lab.outside.machine is not node.machine for node in lab.nodes):
        wait_for_kernel_path(lab)
        wait_until_balanced(list_published(lab), tasks)

    for node, udp in itertools.product(lab.nodes, (False, True)):
        answers = [lab.outside.ask(node.address, 8080, udp=udp) for _ in range(300)]

        counts = Counter(answer.task_id for answer in answers)
        assert min(counts[task.id] for task in tasks) >= 60
        # The proxy serves a local cluster's loopback addresses, and hides the client's address.
        if not node.address.startswith("127."):
            assert {answer.client for answer in answers} == {lab.outside.address}


def test_program_on_its_hostname_is_reached_on_all_networks(lab: Lab) -> None:
    for network in "ab":
        lab.swarmctl(f"network create -d overlay {network}")
    lab.create_service("web", "--network a --network b -p 8080:80")
    lab.create_service("caller", "--network a --network b")
    [web], [caller] = lab.wait_for_tasks("web", 1), lab.wait_for_tasks("caller", 1)
    a, b = (web.address_by_network[network] for network in "ab")
    find = "import socket; print(socket.gethostbyname(socket.gethostname()))"
    own = web.node.swarmctl(f"exec {web.id} /usr/bin/python3 -c '{find}'").strip()
    other = a if own == b else b  # Docker chooses the hostname's address at random.
    with web.entered():
        servers = [socket.create_server(one) for one in ((own, 3000), (own, 3001), (other, 3001))]
    with servers[0], servers[1], servers[2] as only_on_other:
        for host in (a, b, "web.a", "web.b"):
            with caller.connect(host, 3000):
                pass
        only_on_other.settimeout(5)
        with caller.connect(other, 3001):
            only_on_other.accept()[0].close()


def test_all_names_answer_by_tcp_udp_and_ping(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay front")
    lab.create_service("web", "--replicas 3 --network name=front,alias=shop")
    lab.create_service("caller", "--mode global --network front")
    tasks = lab.wait_for_tasks("web", 3)
    callers = [*lab.wait_for_tasks("caller", 5), tasks[0]]
    wait_until_balanced([Target(caller, "web") for caller in callers], tasks)
    virtual = lab.find_virtual_address("web", "front")
    addresses = sorted(task.address_by_network["front"] for task in tasks)

    for caller in callers:
        assert sorted(caller.resolve("tasks.web")) == addresses
        for name in ("web", "web.front", "shop"):
            assert caller.resolve(name) == [virtual]
        for host in ("web", "web.front", "shop", "tasks.web", virtual):
            for udp in (False, True):
                assert caller.ask(host, udp=udp).task_id in {task.id for task in tasks}
            # Inside the container's file system, ping looks the name up with the C library.
            caller.run(f"chroot {caller.process}/root /bin/busybox ping -c 1 {host}")


def test_running_container_joins_and_leaves_a_network(lab: Lab) -> None:
    lab.swarmctl("network create -d overlay runtimes")
    lab.create_service("function", "--network runtimes --replicas 3")
    functions = lab.wait_for_tasks("function", 3)
    executor = describe_server(container_name="exc1", hostname="exc1", deploy={})
    deploy(lab, "app", json.dumps({"services": {"executor": executor}}))
    lab.create_service("bridged", "")

    for service, container in (("app_executor", "exc1"), ("bridged", "bridged.1")):
        (task,) = lab.wait_for_tasks(service, 1)
        for _ in range(2):
            lab.swarmctl(f"network connect --alias {service}-alias runtimes {container}")
        wait_until_balanced([Target(task, "function")], functions)
        for function in functions:
            assert until(partial(function.try_asking, f"{service}-alias")).task_id == task.id
        assert [one.id for one in lab.wait_for_tasks(service, 1)] == [task.id]

    assert until(partial(functions[0].try_asking, "exc1"))
    (bridged,) = lab.wait_for_tasks("bridged", 1)
    lab.swarmctl("network disconnect runtimes bridged.1")
    assert bridged.try_asking(functions[0].address_by_network["runtimes"]) is None
    # The next deployment replaces the task, and the new one is connected too.
    deploy(lab, "app", json.dumps({"services": {"executor": executor | {"labels": ["new=1"]}}}))
    (replaced,) = lab.wait_for_tasks("app_executor", 1)
    until(lambda: getattr(functions[0].try_asking("exc1"), "task_id", "") == replaced.id)
