"""Asks standbys for leases (docs/design/failover.md)."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import grpc
import grpc.aio

from swarm import api
from swarm.api.v1.pipe_pb2_grpc import VolumePeerStub
from swarm.model.calls.message_limits import clamp_message
from swarm.model.limits import FROM_NODE
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import node_channel
from swarm.worker.core import events

# A call ends before the next one begins, which is 3 seconds later.
ASK_TIMEOUT_S = 2.5
_OPTIONS = (
    # Channels to one address would share a connection, and a lease would queue behind a copy.
    ("grpc.use_local_subchannel_pool", 1),
    # This closes the connection to a former standby.
    ("grpc.client_idle_timeout_ms", 60_000),
)


class _Connection(NamedTuple):
    address: str
    bundle: NodeBundle
    channel: grpc.aio.Channel


class LeaseCaller:
    """Keeps a channel to each standby."""

    def __init__(
        self, bundle: Callable[[], NodeBundle], deliver: Callable[[events.Event], None]
    ) -> None:
        self._bundle = bundle
        self._deliver = deliver
        self._connection_by_node_id: dict[str, _Connection] = {}

    async def ask_standby(self, standby: api.VolumePeerAddress, request: api.Leases) -> None:
        """Deliver LeasesGranted if the standby answers in time."""
        node_id, address, bundle = standby.node_id, standby.address, self._bundle()
        used = self._connection_by_node_id.get(node_id)
        if used is None or (used.address, used.bundle) != (address, bundle):
            channel = node_channel(address, node_id, bundle, _OPTIONS)
            outdated, used = used, _Connection(address, bundle, channel)
            self._connection_by_node_id[node_id] = used
            if outdated is not None:
                await outdated.channel.close(ASK_TIMEOUT_S)
        try:
            granted = await VolumePeerStub(used.channel).RenewLeases(request, timeout=ASK_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            # A new connection doesn't wait for the backoff of gRPC, or of TCP after lost packets.
            if self._connection_by_node_id.get(node_id) is used:
                del self._connection_by_node_id[node_id]
                await used.channel.close(ASK_TIMEOUT_S)
            return
        clamp_message(granted, FROM_NODE)
        # With a later request's number, a standby could lengthen a lease.
        if granted.request_number == request.request_number:
            self._deliver(events.LeasesGranted(node_id, granted))

    async def close(self) -> None:
        while self._connection_by_node_id:
            await self._connection_by_node_id.popitem()[1].channel.close()
