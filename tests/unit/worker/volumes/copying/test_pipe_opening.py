"""A node gives up on a peer that keeps refusing its pipe."""

import asyncio

import grpc

from swarm import api
from swarm.worker.volumes.copying import pipe
from swarm.worker.volumes.outcome import StepFailed


async def test_time_limit_holds_at_every_moment_of_a_refusal(monkeypatch) -> None:
    async def refuse(_requests, context) -> None:
        await context.abort(grpc.StatusCode.NOT_FOUND, "not yet")

    class Refusal(grpc.GenericRpcHandler):
        def service(self, _details):
            return grpc.stream_stream_rpc_method_handler(refuse)

    monkeypatch.setattr(pipe, "_RETRY_S", 0)
    server = grpc.aio.server(handlers=[Refusal()])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            peer, first = api.VolumePeerAddress(), api.PipeRequest()
            for step in range(100):
                limit_s = 0.001 + step * 0.00004
                opening = asyncio.create_task(pipe.open_call(channel, peer, first, limit_s))
                assert (await asyncio.wait([opening], timeout=5))[0]
                assert isinstance(opening.exception(), StepFailed)
    finally:
        await server.stop(None)
