"""Lists and removes named volumes by calling the nodes that hold them."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence

import grpc.aio

from swarm import api
from swarm.api.v1.volume_pb2_grpc import VolumeNodeStub
from swarm.manager.agents import Agents

# The timeout is short because a user is waiting. A slow node finishes deleting in the background.
_ANSWER_S = 4.0


class NodeVolumes:
    def __init__(self, agents: Agents) -> None:
        self._agents = agents

    async def list(self) -> dict[str, Sequence[api.Volume]]:
        """Return the volumes of every node that answers, by node id."""

        async def ask(channel: grpc.aio.Channel, node_id: str) -> Sequence[api.Volume]:
            request = api.NodeVolumesRequest()
            answer = await VolumeNodeStub(channel).List(request, timeout=_ANSWER_S)
            for volume in answer.volumes:
                volume.node_id = node_id
            return answer.volumes

        return await self._agents.ask(self._agents.addresses(), ask, _ANSWER_S)

    async def remove(self, names: Mapping[str, Sequence[str]]) -> list[api.VolumeRemoval]:
        """Remove the volumes listed for each node id. Return the results that arrive in time."""
        began = time.monotonic()

        async def ask(channel: grpc.aio.Channel, node_id: str) -> Sequence[api.VolumeRemoval]:
            if time.monotonic() > began + _ANSWER_S:
                return ()  # too late, because a service may be using these volumes by now
            request = api.RemoveNodeVolumesRequest(names=names[node_id])
            answer = await VolumeNodeStub(channel).Remove(request, timeout=_ANSWER_S)
            for removal in answer.removals:
                removal.node_id = node_id
            return answer.removals

        addresses = {key: at for key, at in self._agents.addresses().items() if key in names}
        answers = await self._agents.ask(addresses, ask, _ANSWER_S)
        return [removal for removals in answers.values() for removal in removals]
