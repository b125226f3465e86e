"""Opening the node's router and DNS server when the agent starts."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager

from swarm.worker.core.network.names import NameTable
from swarm.worker.network.router import Router, RouterError
from swarm.worker.runtime.port import Identity, Runtime


@asynccontextmanager
async def open_router(
    identity: Identity, runtime: Runtime, names: NameTable, data_path_host: str, listen_host: str
) -> AsyncGenerator[Router]:
    """Create or adopt the node's router, hand it to the runtime, and serve `names` inside it.

    The router stays in the kernel afterwards. Raise OSError with the reason if this node can't have
    networks.
    """
    if not runtime.capabilities.runs_containers:
        raise RouterError(f"the {runtime.name} runtime can't connect tasks to networks")
    async with AsyncExitStack() as stack:
        router = await Router.open(identity, data_path_host, listen_host)
        stack.push_async_callback(router.close)
        if lacks := await runtime.use_router(router):
            await router.remove()
            raise RouterError(lacks)
        # dnspython is slow to import, and nodes without a router don't need it.
        from swarm.worker.network.dns_server import DnsServer

        server = DnsServer(names)
        await server.start(router.create_socket)
        stack.push_async_callback(server.close)
        yield router
