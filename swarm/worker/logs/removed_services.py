"""Ask the managers which services were removed, so that their logs can go too."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

import grpc.aio

from swarm import api
from swarm.api.v1.dispatcher_pb2_grpc import DispatcherStub

_TIMEOUT_S = 6.0


async def find_removed_services(
    addresses: Iterable[str],
    open_channel: Callable[[str], grpc.aio.Channel],
    service_ids: Sequence[str],
) -> Sequence[str]:
    """Return the ids of the removed services. If no manager answers, return none."""
    request = api.FindRemovedServicesRequest(service_ids=service_ids)
    for address in addresses:
        async with open_channel(address) as channel:
            with suppress(grpc.aio.AioRpcError):
                stub = DispatcherStub(channel)
                return (await stub.FindRemovedServices(request, timeout=_TIMEOUT_S)).removed_ids
    return ()
