"""Tests that a manager limits the memory that incoming requests take."""

import asyncio
import gc
import weakref
from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import grpc
import grpc.aio
import pytest

from swarm import api
from swarm.manager.api.calls.incoming import check_request, safe_parser
from swarm.manager.api.calls.interceptor import Interceptor
from swarm.manager.attach import AttachBroker
from swarm.manager.core.errors import InvalidRequest
from swarm.model.limits import REQUEST_BYTES_MAX

TOO_LARGE = bytes(REQUEST_BYTES_MAX + 1)


@pytest.mark.parametrize("name", ["Control/DeployStack", "Daemon/Init", "Dispatcher/Session"])
def test_large_request_is_rejected_without_parsing(name: str) -> None:
    method = f"/swarm.api.v1.{name}"
    parse = safe_parser(lambda _: pytest.fail("the request was parsed"), method)
    with pytest.raises(InvalidRequest, match="At most 4 MiB"):
        check_request(parse(TOO_LARGE), method)


def test_raft_message_can_be_larger_than_a_request() -> None:
    assert safe_parser(len, "/swarm.api.v1.Raft/Stream")(TOO_LARGE) == len(TOO_LARGE)


class Request:
    """Stands in for a message, which can't have weak references."""


async def test_refused_request_is_freed_without_the_collector() -> None:
    parsed: list[weakref.ref[Request]] = []

    def parse(_: bytes) -> Request:
        parsed.append(weakref.ref(request := Request()))
        return request

    async def refuse(request: Request, context: object) -> None:
        raise InvalidRequest("no")

    handlers = {"Refuse": grpc.unary_unary_rpc_method_handler(refuse, parse)}
    server = grpc.aio.server(
        handlers=[grpc.method_handlers_generic_handler("Test", handlers)],
        interceptors=[Interceptor(lambda *_: asyncio.sleep(0))],
    )
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    gc.disable()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            call = channel.unary_unary("/Test/Refuse")(b"")
            assert await call.code() is grpc.StatusCode.INVALID_ARGUMENT
        assert [reference() for reference in parsed] == [None]
    finally:
        gc.enable()
        await server.stop(None)


async def test_agent_gets_one_stream_for_each_attachment() -> None:
    session = SimpleNamespace(node_id="n1", outgoing=asyncio.Queue())
    store = SimpleNamespace(task=lambda _: api.Task(node_id="n1"))
    manager: Any = SimpleNamespace(store=store, session_of=lambda _: session)
    broker, typed = AttachBroker(manager, grpc.aio.insecure_channel), asyncio.Queue()
    client = broker.attach_local(api.AttachStart(reference="t1"), typed)
    await anext(client)
    attach_id = session.outgoing.get_nowait().attach.id

    async def outputs() -> AsyncIterator[api.AttachOutput]:
        yield api.AttachOutput(attached=api.Attached(attach_id=attach_id))

    typed.put_nowait(api.AttachInput(stdin=b"a"))
    typed.put_nowait(api.AttachInput(stdin=b"b"))
    first, second = broker.serve_agent("n1", outputs()), broker.serve_agent("n1", outputs())
    assert (await anext(first)).stdin == b"a"
    assert await anext(second, None) is None
    assert (await anext(first)).stdin == b"b"
    await client.aclose()
    assert await anext(first, None) is None


async def test_attachment_for_a_manager_outlasts_its_input(monkeypatch: pytest.MonkeyPatch) -> None:
    async def attach_local(*_: object) -> AsyncIterator[api.AttachOutput]:
        yield api.AttachOutput(exit=api.AttachExit(exit_code=0))

    async def inputs() -> AsyncIterator[api.AttachInput]:
        for message in list(unsent):
            yield message
            unsent.remove(message)

    unsent = [api.AttachInput(start=api.AttachStart()), api.AttachInput(stdin=b"late")]
    manager: Any = None
    broker = AttachBroker(manager, grpc.aio.insecure_channel)
    monkeypatch.setattr(broker, "attach_local", attach_local)
    assert [output.HasField("exit") async for output in broker.serve_manager(inputs())] == [True]
    assert not unsent
