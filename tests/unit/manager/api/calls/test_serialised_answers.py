"""Tests that already serialised messages pass through gRPC unchanged."""

from collections.abc import AsyncIterator
from typing import Any

import grpc.aio

from swarm import api
from swarm.api.v1.dispatcher_pb2_grpc import (
    DispatcherServicer,
    DispatcherStub,
    add_DispatcherServicer_to_server,
)
from swarm.manager.api.calls.interceptor import Interceptor
from swarm.manager.core.effects import SessionSend

ALONE = api.ManagerMessage(assignments=api.Assignments(complete=True, store_version=7))
SHARED = api.ManagerMessage(assignments=api.Assignments(routes=api.Routes(removed_task_ids=["t1"])))


class Dispatcher(DispatcherServicer):
    async def Session(self, request_iterator: Any, context: Any) -> AsyncIterator[Any]:  # type: ignore[override]
        yield ALONE
        yield SessionSend("s", ALONE, SHARED.SerializeToString()).to_bytes()


async def test_shared_and_own_parts_arrive_as_one_message() -> None:
    async def check(context: Any, method: str) -> None:
        """Allow every caller."""

    server = grpc.aio.server(interceptors=[Interceptor(check)])
    add_DispatcherServicer_to_server(Dispatcher(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            alone, both = [message async for message in DispatcherStub(channel).Session(iter(()))]
    finally:
        await server.stop(None)
    assert alone == ALONE
    expected = api.Assignments(complete=True, store_version=7, routes=SHARED.assignments.routes)
    assert both == api.ManagerMessage(assignments=expected)
