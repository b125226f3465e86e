"""Tests that authenticated callers can't crash real managers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import grpc
import pytest

from swarm import api
from swarm.api.v1.dispatcher_pb2_grpc import DispatcherStub
from swarm.model.networks.networks import JOIN_PORT
from swarm.node.joining import join_cluster
from swarm.security.certificates import create_request
from swarm.security.tls import manager_channel
from tests.support.hostile.extreme_messages import described
from tests.support.loopback.daemons import CALL_TIMEOUT_S, Daemons

MIB = 1 << 20


async def test_huge_node_description_stops_no_manager() -> None:
    """An agent sends ten node descriptions of 1 MiB and one of 20 MiB."""
    daemons = Daemons()
    try:
        first, *_ = await asyncio.to_thread(daemons.cluster, 3)
        tokens = await asyncio.to_thread(first.tokens)
        keys = create_request()
        request = api.JoinClusterRequest(token=tokens.worker, csr_pem=keys.csr_pem, address="::1")
        bundle, joined = await join_cluster(tokens.join_addresses, request, keys)

        async def messages() -> AsyncIterator[api.AgentMessage]:
            yield api.AgentMessage(hello={})  # type: ignore[arg-type]
            for number in range(10):
                yield described(MIB, number)
            yield described(20 * MIB, 10)

        async with manager_channel(f"{first.address}:{JOIN_PORT + 1}", bundle) as channel:
            call = DispatcherStub(channel).Session(messages())
            with pytest.raises(grpc.aio.AioRpcError) as ended:
                await _drain(call)
        assert "too large" in (ended.value.details() or "")
        for one in daemons.all:
            request_ = api.CreateConfigRequest()
            request_.spec.annotations.name, request_.spec.data = one.name, b"x"
            await asyncio.to_thread(one.control.CreateConfig, request_, timeout=CALL_TIMEOUT_S)
        node = (await asyncio.to_thread(first.node, joined.node_id)).node
        assert node.description.hostname.startswith("h")
        assert node.ByteSize() < 300 << 10
        first.remove_node(joined.node_id, force=True)
    finally:
        await asyncio.to_thread(daemons.close)


async def _drain(call: grpc.aio.StreamStreamCall[api.AgentMessage, api.ManagerMessage]) -> None:
    async for _ in call:
        pass
