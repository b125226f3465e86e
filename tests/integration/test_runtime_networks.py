"""Tests for how runc, Docker and Podman connect real containers to a real router."""

from __future__ import annotations

import asyncio
import os
import re
import secrets
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiodocker import Docker

from swarm.local.tasks import remove_all
from swarm.worker.core.network import facts
from swarm.worker.network.router import Router
from swarm.worker.runtime import port
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE
from swarm.worker.runtime.select import driver_class
from tests.support.agent.runtimes import make_run
from tests.support.linux.leftovers import network_files_of
from tests.support.needs import OCI, needs

pytestmark = needs(*OCI)
docker_only = pytest.mark.parametrize("node", ["docker"], indirect=True)

# Left to itself, Docker would take the default route from the first network by name.
BACK = port.TaskNetwork("n1", "back", "10.0.1.5/24", "10.0.1.1", 1390)
FRONT = port.TaskNetwork("n2", "front", "10.0.2.7/24", "10.0.2.1", 1450, primary=True)


def sh(task_id: str, script: str, **fields: object) -> port.TaskRun:
    return make_run(task_id, f"net.{task_id}", DEMO_REFERENCE, args=("sh", "-c", script), **fields)


class Node:
    """A runtime driver with a router, as an agent has them."""

    def __init__(self, config: port.RuntimeConfig, router: Router) -> None:
        self.config, self.router = config, router
        self.runtime = driver_class("docker" if config.docker_host else "oci").from_config(config)

    async def restart_agent(self) -> None:
        await self.runtime.close()
        self.runtime = self.runtime.from_config(self.config)
        assert await self.runtime.use_router(self.router) == ""

    async def run_task(self, run: port.TaskRun) -> tuple[port.Started, str]:
        await self.runtime.prepare(run)
        started = await self.runtime.start(run.task_id)
        await self.runtime.wait(run.task_id)
        lines = self.runtime.logs(run.task_id, port.LogQuery())
        return started, "".join([line.data.decode() async for line in lines])

    async def count_links(self) -> int:
        return sum(isinstance(fact, facts.Port) for fact in await self.router.read_facts())

    async def list_engine_networks(self) -> set[str]:
        """Return the names of Docker's networks without the node's mark, except built-in ones."""
        async with Docker(f"unix://{self.config.docker_host}") as docker:
            found = await docker.networks.list(filters={"type": ["custom"]})
        return {network["Name"].partition(".")[0] for network in found}

    async def remove_without_agent(self) -> None:
        await self.runtime.close()
        await self.router.close()
        places = {self.config.state_dir: self.config.identity}
        assert await asyncio.to_thread(remove_all, places, self.config.docker_host) == []


@pytest.fixture(params=["oci", "docker"])
async def node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Node]:
    engine = {"docker": "dockerd", "podman": "podman"}.get(request.param)
    host = str(request.getfixturevalue(engine)) if engine else ""
    identity = port.Identity(secrets.token_hex(8), "n1")
    router = await Router.open(identity, "127.0.0.1", "127.0.0.1")
    node = Node(port.RuntimeConfig(tmp_path, identity, host), router)
    try:
        assert await node.runtime.use_router(router) == ""
        yield node
    finally:
        await node.remove_without_agent()
    assert network_files_of(identity) == []


async def test_task_prepared_before_a_restart_gets_its_links(node: Node):
    own = facts.Element("own", (facts.link_device("t1", "n2"), "10.0.2.7"))
    await node.router.perform_steps([facts.Step(added=(own,))])
    script = f"ip addr; ip route; ping -c 1 -W 5 {facts.DNS_ADDRESS}"
    run = sh("t1", script, networks=(BACK, FRONT), ports=(port.Port(8000),))
    await node.runtime.prepare(run)
    await node.restart_agent()
    started, output = await node.run_task(run)
    assert set(re.findall(r"mtu (\d+).*\n.*ether (\S+).*\n *inet (\S+)", output)) == {
        ("1390", "02:42:0a:00:01:05", "10.0.1.5/24"),
        ("1450", "02:42:0a:00:02:07", "10.0.2.7/24"),
    }
    assert re.findall(r"default via (\S+)", output) == ["10.0.2.1"]
    assert "1 packets received" in output
    assert started.endpoints == {port.Port(8000): ("10.0.2.7", 8000)}
    await node.runtime.remove("t1")
    assert await node.count_links() == 0


async def test_host_shares_the_network_and_none_has_loopback(node: Node):
    ports = (port.Port(8000),)
    script = "readlink /proc/self/ns/net"
    started, output = await node.run_task(sh("t1", script, predefined_network="host", ports=ports))
    assert output.strip() == await asyncio.to_thread(os.readlink, "/proc/self/ns/net")
    assert started.endpoints == {port.Port(8000): ("127.0.0.1", 8000)}
    started, output = await node.run_task(
        sh("t2", "ip addr", predefined_network="none", ports=ports)
    )
    assert re.findall(r"inet (\S+)", output) == ["127.0.0.1/8"]
    assert started.endpoints == {}


@docker_only
async def test_docker_network_goes_with_its_last_container(node: Node):
    await node.runtime.prepare(sh("t1", "true", networks=(BACK, FRONT)))
    await node.runtime.prepare(sh("t2", "true", networks=(FRONT,)))
    await node.restart_agent()
    assert await node.list_engine_networks() == {"back", "front"}
    await node.runtime.remove("t1")
    assert await node.list_engine_networks() == {"front"}
    await node.runtime.remove("t2")
    assert await node.list_engine_networks() == set()


@docker_only
async def test_router_error_is_the_reason_for_a_failed_start(node: Node):
    await node.runtime.prepare(sh("t1", "true", networks=(FRONT,)))
    await node.router.close()
    with pytest.raises(port.RuntimeFailed, match="to network front: the router is closed"):
        await node.runtime.start("t1")
