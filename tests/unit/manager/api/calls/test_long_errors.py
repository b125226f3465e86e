"""Tests that an error message above gRPC's size limit still reaches the client."""

from typing import Any

import grpc
import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.dispatcher_pb2_grpc import (
    DispatcherServicer,
    DispatcherStub,
    add_DispatcherServicer_to_server,
)
from swarm.manager.api.calls.interceptor import Interceptor
from swarm.manager.core.errors import InvalidRequest
from swarm.model.limits import ERROR_LENGTH_MAX


class Dispatcher(DispatcherServicer):
    async def FindImage(self, request: api.FindImageRequest, context: Any) -> Any:  # type: ignore[override]
        raise InvalidRequest(f"no image {request.reference * int(request.digest)}")


@pytest.mark.parametrize("letter", ["a", "é", "%", "\N{SNOWMAN}"])
async def test_long_error_is_truncated_to_its_beginning(letter: str) -> None:
    async def check(context: Any, method: str) -> None:
        """Allow every caller."""

    server = grpc.aio.server(interceptors=[Interceptor(check)])
    add_DispatcherServicer_to_server(Dispatcher(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            for count in (20_000, 20_001):
                with pytest.raises(grpc.aio.AioRpcError) as raised:
                    await DispatcherStub(channel).FindImage(
                        api.FindImageRequest(reference=letter, digest=str(count))
                    )
                assert raised.value.code() is grpc.StatusCode.INVALID_ARGUMENT
                said = str(raised.value.details())
                assert said.startswith("no image " + letter * 500)
                assert set(said.removeprefix("no image ")) == {letter, " ", "."}
    finally:
        await server.stop(None)


@pytest.mark.parametrize("letter", ["a", "\0"])
def test_long_error_keeps_its_beginning_and_its_advice(letter: str) -> None:
    """Managers store rejections, so a client could otherwise fill their memory with errors."""
    message = InvalidRequest(f"No volume {letter * 100_000}. List the volumes.").message
    assert len(message) <= ERROR_LENGTH_MAX
    assert message.startswith("No volume ")
    assert message.endswith(". List the volumes.")
