"""A real runtime whose containers are connected to a real router."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiodocker import Docker

from swarm.local.tasks import remove_all
from swarm.worker.core.network import facts
from swarm.worker.drivers.select import driver_class
from swarm.worker.network.router import Router
from swarm.worker.runtime import driver
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE
from tests.support.agent.runtimes import make_run
from tests.support.linux.leftovers import network_files_of

docker_only = pytest.mark.parametrize("node", ["docker"], indirect=True)
# Left to itself, Docker would take the default route from the first network by name.
BACK = driver.TaskNetwork("n1", "back", "10.0.1.5/24", "10.0.1.1", 1390)
FRONT = driver.TaskNetwork("n2", "front", "10.0.2.7/24", "10.0.2.1", 1450, primary=True)


def sh(task_id: str, script: str, **fields: object) -> driver.TaskRun:
    return make_run(task_id, f"net.{task_id}", DEMO_REFERENCE, args=("sh", "-c", script), **fields)


class RoutedRuntime:
    """A runtime driver with a router, as an agent has them."""

    def __init__(self, config: driver.RuntimeConfig, router: Router) -> None:
        self.config, self.router = config, router
        self.runtime = driver_class("docker" if config.docker_host else "oci").from_config(config)

    async def restart_agent(self) -> None:
        await self.runtime.close()
        self.runtime = self.runtime.from_config(self.config)
        assert await self.runtime.use_router(self.router) == ""

    async def run_task(self, run: driver.TaskRun) -> tuple[driver.Started, str]:
        await self.runtime.prepare(run)
        started = await self.runtime.start(run.task_id)
        await self.runtime.wait(run.task_id)
        lines = self.runtime.logs(run.task_id, driver.LogQuery())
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
async def node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[RoutedRuntime]:
    engine = {"docker": "dockerd", "podman": "podman"}.get(request.param)
    host = str(request.getfixturevalue(engine)) if engine else ""
    identity = driver.Identity(secrets.token_hex(8), "n1")
    router = await Router.open(identity, "127.0.0.1", "127.0.0.1", key=bytes(32))
    node = RoutedRuntime(driver.RuntimeConfig(tmp_path, identity, host), router)
    try:
        assert await node.runtime.use_router(router) == ""
        yield node
    finally:
        await node.remove_without_agent()
    assert network_files_of(identity) == []
