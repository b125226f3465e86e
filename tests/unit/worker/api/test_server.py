"""The port of an agent's server, and calls that its guard can't place."""

from collections.abc import AsyncIterator
from datetime import UTC, datetime

import pytest

from swarm.api.v1.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from swarm.security.certificates import Role, create_root
from swarm.security.tls import node_channel
from swarm.worker.api.guard import Guard
from swarm.worker.api.server import AgentServer
from swarm.worker.api.usage import TaskNode
from swarm.worker.runtime.driver import RuntimeFailed
from tests.support.agent.image_node import a_node_bundle
from tests.support.fakes.runtime import FakeRuntime

# No other test takes ports on this address.
HOST = "127.0.0.82"
ROOT = create_root("cluster", now=datetime.now(UTC))
NODE_ID, NODE = a_node_bundle(ROOT)
MANAGER_ID, MANAGER = a_node_bundle(ROOT, Role.MANAGER)


class ServiceWithoutRules(ControlServicer):
    add_to_server = add_ControlServicer_to_server


@pytest.fixture
def guard() -> Guard:
    return Guard("cluster", lambda: NODE)


@pytest.fixture
async def servers(guard: Guard) -> AsyncIterator[list[AgentServer]]:
    services = TaskNode(FakeRuntime()), ServiceWithoutRules()
    servers = [AgentServer(guard, lambda: NODE, *services) for _ in range(2)]
    yield servers
    for server in servers:
        await server.stop()


async def call_as_manager(port: int, method: str = "TaskNode/Measure") -> str:
    async with node_channel(f"{HOST}:{port}", NODE_ID, MANAGER) as channel:
        return (await channel.unary_unary(f"/swarm.api.v1.{method}")(b"").code()).name


async def test_second_agent_warns_and_takes_a_free_port(servers, guard, caplog) -> None:
    guard.trust_managers([MANAGER_ID])
    taken = await servers[0].start(HOST)
    port = await servers[1].start(HOST, taken)
    assert port != taken
    assert f"Port {taken} is taken" in caplog.text
    assert await call_as_manager(port) == "OK"


async def test_restarted_agent_gets_its_port_again(servers, caplog) -> None:
    port = await servers[0].start(HOST)
    async with node_channel(f"{HOST}:{port}", NODE_ID, MANAGER) as channel:
        await channel.channel_ready()
        await servers[0].stop()
        assert await servers[1].start(HOST, port) == port
    assert "is taken" not in caplog.text


async def test_foreign_address_is_an_error(servers) -> None:
    with pytest.raises(RuntimeFailed, match="no such address"):
        await servers[0].start("203.0.113.9", 2382)


async def test_agent_is_unavailable_until_it_knows_managers(servers, guard) -> None:
    port = await servers[0].start(HOST)
    assert await call_as_manager(port) == "UNAVAILABLE"
    guard.trust_managers([])
    assert await call_as_manager(port) == "PERMISSION_DENIED"


async def test_method_without_a_rule_is_denied(servers, guard) -> None:
    guard.trust_managers([MANAGER_ID])
    port = await servers[0].start(HOST)
    assert await call_as_manager(port, "Control/ListNodes") == "PERMISSION_DENIED"
