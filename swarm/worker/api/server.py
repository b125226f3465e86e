"""The gRPC server on which an agent answers managers and other nodes (decision 77)."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Any, Protocol

import grpc
import grpc.aio

from swarm.host.keepalive import SERVER_KEEPALIVE
from swarm.model.networks import join_host_port
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import limit_strangers, node_server_credentials
from swarm.worker.api.guard import Context, Guard
from swarm.worker.runtime.port import RuntimeFailed

_OPTIONS = (
    ("grpc.max_receive_message_length", 8 << 20),
    ("grpc.so_reuseport", 0),
    *SERVER_KEEPALIVE,
)
_KINDS = ("unary_unary", "unary_stream", "stream_unary", "stream_stream")


class Service(Protocol):
    def add_to_server(self, server: grpc.aio.Server) -> None: ...


class AgentServer:
    def __init__(self, guard: Guard, bundle: Callable[[], NodeBundle], *services: Service) -> None:
        options = (*_OPTIONS, *limit_strangers())
        self._server = grpc.aio.server(interceptors=[_Interceptor(guard)], options=options)
        self._credentials = node_server_credentials(bundle)
        for service in services:
            service.add_to_server(self._server)

    async def start(self, host: str) -> int:
        """Listen on a free port and return it, or raise RuntimeFailed if `host` isn't local."""
        try:
            port = self._server.add_secure_port(join_host_port(host, 0), self._credentials)
        except RuntimeError:
            port = 0
        if not port:
            raise RuntimeFailed(
                f"Other nodes can't copy images from here, because {host} is not an address of "
                "this node."
            )
        await self._server.start()
        return port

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
