"""The connection that carries an `exec` or an `attach`."""

import asyncio
from pathlib import Path

import grpc.aio

from swarm.host.sockets.unix_path import short_path
from swarm.worker.session import ManagerStreams

State = grpc.ChannelConnectivity


async def test_side_channel_survives_a_failed_attempt(tmp_path: Path) -> None:
    channels: list[grpc.aio.Channel] = []

    def open_channel(address: str) -> grpc.aio.Channel:
        options = [("grpc.initial_reconnect_backoff_ms", 100)]
        channels.append(grpc.aio.insecure_channel(address, options))
        return channels[-1]

    async def open_side_channel() -> State:
        async with streams.open_side_channel(1) as channel:
            assert channel is not None
            return channel.get_state()

    streams, server = ManagerStreams(open_channel, lambda _: None), grpc.aio.server()
    with short_path(tmp_path / "manager.sock") as path:
        opening = asyncio.create_task(open_side_channel())
        streams.connect(1, f"unix:{path}")
        await asyncio.sleep(0)
        while not opening.done() and (state := channels[0].get_state()) != State.TRANSIENT_FAILURE:
            await channels[0].wait_for_state_change(state)
        server.add_insecure_port(f"unix:{path}")
        await server.start()
        try:
            assert await opening == State.READY
        finally:
            await streams.close(0)
            await server.stop(None)
