"""The control API method that measures the nodes' disks."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass

from swarm import api
from swarm.manager.agents import Agents, measure_disks
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests
from swarm.manager.core.controlapi.data.volumes import NeededVolumes
from swarm.manager.core.controlapi.images.unused_images import describe_item
from swarm.manager.core.store.objects import hostname_of


@dataclass
class DiskMethods(ControlRequests):
    agents: Agents

    async def DiskUsage(
        self, request: api.DiskUsageRequest, context: CallContext
    ) -> AsyncIterator[api.NodeDiskUsage]:
        await self.read(context)
        usage_by_node = await measure_disks(self.agents, request)
        needed = NeededVolumes(self.store)
        for node in sorted(self.store.nodes(), key=hostname_of):
            is_ready = node.status.state == api.NODE_STATE_READY
            silent = api.NodeDiskUsage(error="it didn't answer" if is_ready else "it is down")
            usage = usage_by_node.get(node.id, silent)
            usage.node_id, usage.hostname = node.id, hostname_of(node)
            for item in usage.items:
                if item.kind == api.DISK_ITEM_KIND_IMAGE:
                    describe_item(self.store, item)
                    await asyncio.sleep(0)  # An image of many services must not hold up Raft.
                elif item.kind == api.DISK_ITEM_KIND_VOLUME:
                    item.in_use |= needed.has(node.id, item.name)
            yield usage
