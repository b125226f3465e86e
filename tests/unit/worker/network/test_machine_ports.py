"""The agent doesn't listen on a port that a program of the machine has just closed."""

import asyncio
import socket

from swarm import api
from swarm.worker.core.network.reservations import Published
from swarm.worker.network import ports
from tests.support.agent.routes import RouteFeed, build_routes
from tests.support.waiting import WAIT_S


async def test_restarting_program_finds_its_port_free(monkeypatch):
    monkeypatch.setattr(ports, "RETRY_BIND_S", 0.01)
    faults, unrouted = asyncio.Queue(), []
    node = ports.NodePorts(
        "node",
        "127.0.0.1",
        "127.0.0.1",
        warn=lambda _: None,
        report_faults=faults.put_nowait,
        report_reserved=lambda _, skipped: unrouted.extend(skipped),
    )

    async def read_fault() -> str:
        return (await asyncio.wait_for(faults.get(), WAIT_S))[0].message

    try:
        with socket.create_server(("127.0.0.1", 0)) as program:
            number = program.getsockname()[1]
            port = api.PortConfig(published_port=number, target_port=80)
            RouteFeed(node.update_routes).send(build_routes("s", ports=[port]))
            assert "is using it" in await read_fault()
            assert unrouted == [Published.of(port)]
        assert "may be restarting" in await read_fault()
        with socket.create_server(("127.0.0.1", number)):
            assert "is using it" in await read_fault()
    finally:
        await node.close()
