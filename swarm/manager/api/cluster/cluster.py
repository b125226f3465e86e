"""Control API methods for cluster settings, join tokens and the unlock key."""

from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import dataclass

from swarm import api
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.forwarding import OpenChannel
from swarm.manager.api.calls.requests import ControlRequests, on_leader
from swarm.manager.api.calls.views import cluster_view
from swarm.manager.core.controlapi.cluster import cluster
from swarm.manager.health import watch_managers
from swarm.security.key_lock import generate_unlock_key
from swarm.security.tokens import generate_token


@dataclass
class ClusterMethods(ControlRequests):
    open_channel: OpenChannel

    async def GetCluster(
        self, request: api.GetClusterRequest, context: CallContext
    ) -> api.GetClusterResponse:
        await self.read(context)
        return api.GetClusterResponse(
            cluster=cluster_view(self.require_cluster(), self.manager.core)
        )

    async def WatchManagers(
        self, request: api.WatchManagersRequest, context: CallContext
    ) -> AsyncIterator[api.WatchManagersResponse]:
        async with aclosing(watch_managers(self.manager, self.open_channel)) as reports:
            async for report in reports:
                yield report

    @on_leader
    async def UpdateCluster(
        self, request: api.UpdateClusterRequest, caller: api.Caller
    ) -> api.UpdateClusterResponse:
        unlock_key = generate_unlock_key()

        await self.commit(
            caller,
            request.request_id,
            lambda: cluster.update(
                self.store, request.version, request.spec, caller.who, unlock_key
            ),
        )
        return api.UpdateClusterResponse(
            cluster=cluster_view(self.require_cluster(), self.manager.core)
        )

    @on_leader
    async def JoinTokens(
        self, request: api.JoinTokensRequest, caller: api.Caller
    ) -> api.JoinTokensResponse:
        def build() -> api.Transaction:
            root = self.require_cluster().root_certificate_pem
            worker = generate_token(root) if request.rotate_worker else ""
            manager = generate_token(root) if request.rotate_manager else ""
            return cluster.rotate_tokens(self.store, worker, manager, caller.who)

        await self.manager.read(5.0)
        if request.rotate_worker or request.rotate_manager:
            await self.commit(caller, request.request_id, build)
        secrets = self.require_cluster().secrets
        return api.JoinTokensResponse(
            worker=secrets.worker_token,
            manager=secrets.manager_token,
            join_addresses=self._join_addresses(),
        )

    @on_leader
    async def UnlockKey(
        self, request: api.UnlockKeyRequest, caller: api.Caller
    ) -> api.UnlockKeyResponse:
        await self.manager.read(5.0)
        if request.rotate:
            unlock_key = generate_unlock_key()
            await self.commit(
                caller,
                request.request_id,
                lambda: cluster.rotate_unlock_key(self.store, unlock_key, caller.who),
            )
        return api.UnlockKeyResponse(unlock_key=self.require_cluster().secrets.unlock_key)

    def _join_addresses(self) -> list[str]:
        core = self.manager.core
        members = core.store.voters()
        members.sort(key=lambda m: (m.raft_id != core.leader, m.join_address))
        return [m.join_address for m in members]
