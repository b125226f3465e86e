"""Control API methods for nodes."""

from swarm import api
from swarm.host.background import cooperative_iter
from swarm.manager.api.calls import requests
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.views import node_view
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.cluster import node
from swarm.manager.core.controlapi.warnings.nodes import (
    drain_warnings,
    warn_of_lost_writes,
    warn_of_transfers,
)


class NodeMethods(requests.ControlRequests):
    async def GetNode(
        self, request: api.GetNodeRequest, context: CallContext
    ) -> api.GetNodeResponse:
        """Return a node. If it is a manager whose reachability is unknown, ask the leader."""
        await self.read(context)
        own_id = self.manager.node_id if request.reference == "self" else ""
        found = node_view(resolve.node(self.store, own_id or request.reference), self.manager)
        if not found.HasField("manager") or found.manager.reachability != api.REACHABILITY_UNKNOWN:
            return api.GetNodeResponse(node=found)
        return await self.forwarding.on_leader(
            context,
            api.GetNodeRequest(reference=found.node.id),
            self._get_node,
            "GetNode",
            requests.READ_TIMEOUT_S,
        )

    async def ListNodes(
        self, request: api.ListNodesRequest, context: CallContext
    ) -> api.ListNodesResponse:
        """List all nodes. This runs on the leader, since only it knows which managers are up."""
        return await self.forwarding.on_leader(
            context, request, self._list_nodes, "ListNodes", requests.READ_TIMEOUT_S
        )

    @requests.on_leader
    async def UpdateNode(
        self, request: api.UpdateNodeRequest, caller: api.Caller
    ) -> api.UpdateNodeResponse:
        core, index = self.manager.core, requests.index_of(request)

        def build() -> api.Transaction:
            reachable = self.manager.reachable_members() or frozenset[int]()
            return node.update(
                core.store,
                request.node_id,
                request.version,
                request.spec,
                reachable,
                caller.who,
                index,
            )

        await self.commit(caller, request.request_id, build)
        found = core.store.node(request.node_id)
        if found is None:
            return api.UpdateNodeResponse()
        warnings = [*warn_of_transfers(core.store, found.id), *drain_warnings(core.store, found)]
        return api.UpdateNodeResponse(node=node_view(found, self.manager), warnings=warnings)

    @requests.on_leader
    async def RemoveNode(
        self, request: api.RemoveNodeRequest, caller: api.Caller
    ) -> api.RemoveNodeResponse:
        if self.is_done(request.request_id):
            return api.RemoveNodeResponse(node_id=request.reference)
        store = self.store
        node_id = resolve.node(store, request.reference).id
        force, abandon = request.force, request.abandon_volumes
        warnings = list(warn_of_lost_writes(store, node_id))
        await self.commit(
            caller,
            request.request_id,
            lambda: node.remove(self.store, node_id, force, caller.who, abandon_volumes=abandon),
        )
        return api.RemoveNodeResponse(node_id=node_id, warnings=warnings)

    async def _get_node(
        self, request: api.GetNodeRequest, caller: api.Caller
    ) -> api.GetNodeResponse:
        found = resolve.node(self.store, request.reference)
        return api.GetNodeResponse(node=node_view(found, self.manager))

    async def _list_nodes(
        self, request: api.ListNodesRequest, caller: api.Caller
    ) -> api.ListNodesResponse:
        core = self.manager.core
        await self.manager.read(5.0)
        answer = api.ListNodesResponse()
        async for row in cooperative_iter(core.store.nodes()):
            view = node_view(row, self.manager)
            # Omit the image lists. In a large cluster they would exceed the message size limit.
            view.node.description.ClearField("images")
            answer.nodes.append(view)
        return answer
