"""Control API methods for the cluster's settings, join tokens and unlock key."""

import time

from swarm import api
from swarm.manager.api.interceptor import Context
from swarm.manager.api.requests import ControlRequests
from swarm.manager.api.views import cluster_view
from swarm.manager.core.validate import cluster
from swarm.manager.manager import Unavailable
from swarm.security.key_lock import generate_unlock_key
from swarm.security.tokens import generate_token


class ClusterMethods(ControlRequests):
    async def GetCluster(
        self, request: api.GetClusterRequest, context: Context
    ) -> api.GetClusterResponse:
        await self.read(context)
        return api.GetClusterResponse(cluster=cluster_view(self._cluster(), self.manager.core))

    async def UpdateCluster(
        self, request: api.UpdateClusterRequest, context: Context
    ) -> api.UpdateClusterResponse:
        return await self.forwarding.on_leader(
            context, request, self._update, lambda leader: leader.UpdateCluster
        )

    async def JoinTokens(
        self, request: api.JoinTokensRequest, context: Context
    ) -> api.JoinTokensResponse:
        return await self.forwarding.on_leader(
            context, request, self._tokens, lambda leader: leader.JoinTokens
        )

    async def UnlockKey(
        self, request: api.UnlockKeyRequest, context: Context
    ) -> api.UnlockKeyResponse:
        return await self.forwarding.on_leader(
            context, request, self._unlock_key, lambda leader: leader.UnlockKey
        )

    async def _update(
        self, request: api.UpdateClusterRequest, who: str
    ) -> api.UpdateClusterResponse:
        unlock_key = generate_unlock_key()

        def build() -> api.Transaction:
            return cluster.update(
                self.manager.store, request.version, request.spec, time.time_ns(), who, unlock_key
            )

        await self.commit(request.request_id, build)
        return api.UpdateClusterResponse(cluster=cluster_view(self._cluster(), self.manager.core))

    async def _tokens(self, request: api.JoinTokensRequest, who: str) -> api.JoinTokensResponse:
        await self.manager.read(5.0)
        if request.rotate_worker or request.rotate_manager:
            root = self._cluster().root_certificate_pem
            worker = generate_token(root) if request.rotate_worker else ""
            manager = generate_token(root) if request.rotate_manager else ""

            def build() -> api.Transaction:
                return cluster.rotate_tokens(self.manager.store, worker, manager, who)

            await self.commit(request.request_id, build)
        secrets = self._cluster().secrets
        return api.JoinTokensResponse(
            worker=secrets.worker_token,
            manager=secrets.manager_token,
            join_addresses=self._join_addresses(),
        )

    async def _unlock_key(self, request: api.UnlockKeyRequest, who: str) -> api.UnlockKeyResponse:
        await self.manager.read(5.0)
        if request.rotate:
            unlock_key = generate_unlock_key()

            def build() -> api.Transaction:
                return cluster.rotate_unlock_key(self.manager.store, unlock_key, who)

            await self.commit(request.request_id, build)
        return api.UnlockKeyResponse(unlock_key=self._cluster().secrets.unlock_key)

    def _join_addresses(self) -> list[str]:
        core = self.manager.core
        members = [m for m in core.store.members() if not m.removed and not m.learner]
        members.sort(key=lambda m: (m.raft_id != core.leader, m.join_address))
        return [m.join_address for m in members]

    def _cluster(self) -> api.Cluster:
        found = self.manager.store.cluster()
        if found is None:
            raise Unavailable(
                "This manager is still catching up with the cluster. Try again in a moment."
            )
        return found
