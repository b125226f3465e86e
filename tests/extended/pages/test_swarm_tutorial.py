"""Type Docker's "Getting started with Swarm mode" with the real `docker`, on three machines.

The commands are those of https://docs.docker.com/engine/swarm/swarm-tutorial/, page by page.
The page about the routing mesh comes last, and only its example `my-web` is typed.
"""

from __future__ import annotations

import json
import re

import pytest

from tests.support.clients.docker_hub import start_dns_server
from tests.support.clients.nodes import DOCKER_HOST, installed_nodes
from tests.support.linux.machines import Machine
from tests.support.waiting import WAIT_S, until

pytestmark = pytest.mark.timeout(600)

NODES = {"manager1", "worker1", "worker2"}


def type_on(machine: Machine, command: str) -> str:
    return machine.shell(f"export {DOCKER_HOST}; {command}")


def running_tasks(manager: Machine, service: str) -> list[tuple[str, str]]:
    """Return the image and the node of each task that `docker service ps` shows as running."""
    table = type_on(manager, f"docker service ps {service}")
    return re.findall(r"(\S+) +(\S+) +Running +Running ", table)


def active_nodes(manager: Machine) -> set[str]:
    """Return the hostnames that `docker node ls` shows as ready and active."""
    return set(re.findall(r"(\S+) +Ready +Active", type_on(manager, "docker node ls")))


def create_a_swarm(manager: Machine) -> str:
    """Create the swarm, and return the printed command with which workers join."""
    created = type_on(manager, f"docker swarm init --advertise-addr {manager.address}")
    assert "is now a manager" in created
    assert "Swarm: active" in type_on(manager, "docker info")
    leader = re.compile(r"\* +manager1 +Ready +Active +Leader")
    until(lambda: leader.search(type_on(manager, "docker node ls")), WAIT_S, "a ready leader")
    [join] = re.findall("docker swarm join --token .*", created)
    return join


def add_nodes(manager: Machine, workers: list[Machine], join: str) -> None:
    for worker in workers:
        assert type_on(worker, join) == "This node joined a swarm as a worker.\n"
    assert join in type_on(manager, "docker swarm join-token worker")
    until(lambda: active_nodes(manager) == NODES, WAIT_S, "three nodes")


def deploy_a_service(manager: Machine) -> None:
    type_on(manager, "docker service create --replicas 1 --name helloworld alpine ping docker.com")
    assert re.search("helloworld +replicated +1/1 +alpine", type_on(manager, "docker service ls"))


def inspect_the_service(manager: Machine, machine_by_name: dict[str, Machine]) -> None:
    pretty = type_on(manager, "docker service inspect --pretty helloworld")
    assert re.search(r"Args:\s+ping docker.com", pretty)
    assert '"Name": "helloworld"' in type_on(manager, "docker service inspect helloworld")
    [(_, node)] = running_tasks(manager, "helloworld")
    assert "helloworld.1." in type_on(machine_by_name[node], "docker ps")


def scale_the_service(manager: Machine, machine_by_name: dict[str, Machine]) -> None:
    assert "helloworld scaled to 5" in type_on(manager, "docker service scale helloworld=5")
    tasks = running_tasks(manager, "helloworld")
    assert len(tasks) == 5
    assert {node for _, node in tasks} == NODES
    assert type_on(manager, "docker ps").count(" helloworld.") == 5
    for worker in ("worker1", "worker2"):
        listed = type_on(machine_by_name[worker], "docker ps").count(" helloworld.")
        assert listed == [node for _, node in tasks].count(worker)


def delete_the_service(manager: Machine, nodes: list[Machine]) -> None:
    assert type_on(manager, "docker service rm helloworld") == "helloworld\n"
    assert "no such service" in type_on(manager, "! docker service inspect helloworld 2>&1")
    until(
        lambda: all("helloworld" not in type_on(node, "docker ps") for node in nodes),
        WAIT_S,
        "no containers",
    )


def apply_a_rolling_update(manager: Machine) -> None:
    inspect = "docker service inspect --pretty redis"
    type_on(
        manager, "docker service create --replicas 3 --name redis --update-delay 10s redis:7.4.0"
    )
    assert re.search(r"Delay:\s+10s", type_on(manager, inspect))
    type_on(manager, "docker service update --image redis:7.4.1 redis")
    assert re.search(r"Image:\s+redis:7.4.1", type_on(manager, inspect))
    type_on(manager, "docker service update redis")
    assert [image for image, _ in running_tasks(manager, "redis")] == ["redis:7.4.1"] * 3


def drain_a_node(manager: Machine) -> None:
    def has_moved() -> bool:
        nodes = [node for _, node in running_tasks(manager, "redis")]
        return len(nodes) == 3 and "worker1" not in nodes

    inspect = "docker node inspect --pretty worker1"
    assert active_nodes(manager) == NODES
    assert len(running_tasks(manager, "redis")) == 3
    assert type_on(manager, "docker node update --availability drain worker1") == "worker1\n"
    assert re.search(r"Availability:\s+Drain", type_on(manager, inspect))
    until(has_moved, WAIT_S, "three tasks on the other nodes")
    assert type_on(manager, "docker node update --availability active worker1") == "worker1\n"
    assert re.search(r"Availability:\s+Active", type_on(manager, inspect))


def use_the_routing_mesh(manager: Machine, nodes: list[Machine]) -> None:
    publish = "--publish published=8080,target=80"
    type_on(manager, f"docker service create --name my-web {publish} --replicas 2 nginx")
    for node in nodes:
        get = f"curl -s --max-time 5 --retry 10 --retry-all-errors {node.address}:8080"
        assert manager.shell(get) == "Welcome to nginx!"
    inspect = 'docker service inspect --format="{{json .Endpoint.Spec.Ports}}" my-web'
    [port] = json.loads(type_on(manager, inspect))
    assert (port["Protocol"], port["TargetPort"], port["PublishedPort"]) == ("tcp", 80, 8080)


def test_dockers_tutorial_works_as_it_stands() -> None:
    with installed_nodes("manager1", "worker1", "worker2") as nodes:
        manager, *workers = nodes
        machine_by_name = dict(zip(sorted(NODES), nodes, strict=True))
        start_dns_server(nodes)
        join = create_a_swarm(manager)
        add_nodes(manager, workers, join)
        deploy_a_service(manager)
        inspect_the_service(manager, machine_by_name)
        scale_the_service(manager, machine_by_name)
        delete_the_service(manager, nodes)
        apply_a_rolling_update(manager)
        drain_a_node(manager)
        use_the_routing_mesh(manager, nodes)
