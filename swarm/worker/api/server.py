"""The gRPC server on which an agent answers managers and other nodes (docs/design/nodes.md)."""

import inspect
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Any, Protocol

import grpc.aio

from swarm.host.keepalive import FIXED_WINDOW, SERVER_KEEPALIVE
from swarm.model.networks.networks import join_host_port
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import limit_strangers, node_server_credentials
from swarm.worker.api.guard import Context, Guard
from swarm.worker.runtime.driver import RuntimeFailed

log = logging.getLogger(__name__)

_PORT_TAKEN = (
    "Port %d is taken, so other nodes must reach this node on port %d. If a firewall blocks that, "
    "stop the other program and restart swarmd."
)
_OPTIONS = (
    ("grpc.max_receive_message_length", 8 << 20),
    ("grpc.so_reuseport", 0),  # Otherwise two agents would share a port without noticing.
    *FIXED_WINDOW,
    *SERVER_KEEPALIVE,
)
_KINDS = ("unary_unary", "unary_stream", "stream_unary", "stream_stream")


class Service(Protocol):
    def add_to_server(self, server: grpc.aio.Server) -> None: ...


class AgentServer:
    def __init__(self, guard: Guard, bundle: Callable[[], NodeBundle], *services: Service) -> None:
        options = (*_OPTIONS, *limit_strangers())
        self._server = grpc.aio.server(interceptors=[_Interceptor(guard)], options=options)
        self._bundle = bundle
        for service in services:
            service.add_to_server(self._server)

    async def start(self, host: str, wanted_port: int = 0) -> int:
        """Listen on the wanted port, or on a free one if it is taken, and return the port.

        Raise RuntimeFailed if `host` isn't local.
        """
        port = self._try_binding(host, wanted_port) or self._try_binding(host, 0)
        if not port:
            raise RuntimeFailed(f"The agent can't listen on {host}. This node has no such address.")
        if wanted_port not in (0, port):
            log.warning(_PORT_TAKEN, wanted_port, port)
        await self._server.start()
        return port

    def _try_binding(self, host: str, port: int) -> int:
        credentials = node_server_credentials(self._bundle)  # gRPC can use them only once.
        try:
            return self._server.add_secure_port(join_host_port(host, port), credentials)
        except RuntimeError:
            return 0

    async def stop(self) -> None:
        await self._server.stop(0.2)


class _Interceptor(grpc.aio.ServerInterceptor):
    """Runs every call inside the guard, so that no method can forget it."""

    def __init__(self, guard: Guard) -> None:
        self._guard = guard

    async def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        handler = await continuation(handler_call_details)
        if handler is None:
            return None
        (kind,) = (kind for kind in _KINDS if getattr(handler, kind))
        behaviour, method = getattr(handler, kind), handler_call_details.method

        async def run_coroutine(request: Any, context: Context) -> Any:
            async with self._guard.admit_call(context, method):
                return await behaviour(request, context)

        async def run_generator(request: Any, context: Context) -> AsyncIterator[Any]:
            answers = behaviour(request, context)
            async with self._guard.admit_call(context, method), aclosing(answers):
                async for answer in answers:
                    yield answer

        guarded = run_generator if inspect.isasyncgenfunction(behaviour) else run_coroutine
        return handler._replace(**{kind: guarded})
