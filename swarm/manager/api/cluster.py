"""Control API methods for cluster settings, join tokens, unlock key and admin certificates."""

import time
from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from swarm import api
from swarm.manager.api.forwarding import OpenChannel
from swarm.manager.api.interceptor import Context
from swarm.manager.api.requests import ControlRequests, on_leader
from swarm.manager.api.views import cluster_view
from swarm.manager.core.dispatcher.sessions import manager_addresses
from swarm.manager.core.validate import InvalidRequest, cluster
from swarm.manager.health import watch_managers
from swarm.security.certificates import KeyPair, issue_admin_certificate, node_id_of
from swarm.security.errors import SecurityError
from swarm.security.key_lock import generate_unlock_key
from swarm.security.tokens import generate_token


@dataclass
class ClusterMethods(ControlRequests):
    open_channel: OpenChannel

    async def GetCluster(
        self, request: api.GetClusterRequest, context: Context
    ) -> api.GetClusterResponse:
        await self.read(context)
        return api.GetClusterResponse(
            cluster=cluster_view(self.require_cluster(), self.manager.core)
        )

    async def WatchManagers(
        self, request: api.WatchManagersRequest, context: Context
    ) -> AsyncIterator[api.WatchManagersResponse]:
        async with aclosing(watch_managers(self.manager, self.open_channel)) as reports:
            async for report in reports:
                yield report

    @on_leader
    async def UpdateCluster(
        self, request: api.UpdateClusterRequest, who: str
    ) -> api.UpdateClusterResponse:
        unlock_key = generate_unlock_key()

        await self.commit(
            request.request_id,
            lambda: cluster.update(self.store, request.version, request.spec, who, unlock_key),
        )
        return api.UpdateClusterResponse(
            cluster=cluster_view(self.require_cluster(), self.manager.core)
        )

    @on_leader
    async def JoinTokens(self, request: api.JoinTokensRequest, who: str) -> api.JoinTokensResponse:
        await self.manager.read(5.0)
        if request.rotate_worker or request.rotate_manager:
            root = self.require_cluster().root_certificate_pem
            worker = generate_token(root) if request.rotate_worker else ""
            manager = generate_token(root) if request.rotate_manager else ""
            await self.commit(
                request.request_id, lambda: cluster.rotate_tokens(self.store, worker, manager, who)
            )
        secrets = self.require_cluster().secrets
        return api.JoinTokensResponse(
            worker=secrets.worker_token,
            manager=secrets.manager_token,
            join_addresses=self._join_addresses(),
        )

    @on_leader
    async def UnlockKey(self, request: api.UnlockKeyRequest, who: str) -> api.UnlockKeyResponse:
        await self.manager.read(5.0)
        if request.rotate:
            unlock_key = generate_unlock_key()
            await self.commit(
                request.request_id, lambda: cluster.rotate_unlock_key(self.store, unlock_key, who)
            )
        return api.UnlockKeyResponse(unlock_key=self.require_cluster().secrets.unlock_key)

    def _join_addresses(self) -> list[str]:
        core = self.manager.core
        members = core.store.voters()
        members.sort(key=lambda m: (m.raft_id != core.leader, m.join_address))
        return [m.join_address for m in members]

    @on_leader
    async def CreateAdminCertificate(
        self, request: api.CreateAdminCertificateRequest, who: str
    ) -> api.CreateAdminCertificateResponse:
        try:
            key_id = node_id_of(request.csr_pem)
        except SecurityError as error:
            raise InvalidRequest(str(error)) from None
        made = cluster.admin_certificate(
            key_id, request.name, request.lifetime_ns, time.time_ns(), who
        )
        # Commit a record of the certificate before signing it, so that the cluster knows about
        # every certificate it has issued.
        await self.commit(request.request_id, lambda: cluster.record_certificate(self.store, made))
        found = self.require_cluster()
        return api.CreateAdminCertificateResponse(
            certificate_pem=_issue_recorded(found, request.csr_pem),
            root_certificate_pem=found.root_certificate_pem,
            manager_addresses=[a.address for a in manager_addresses(self.store)],
        )


def _issue_recorded(found: api.Cluster, csr_pem: bytes) -> bytes:
    key_id = node_id_of(csr_pem)
    noted = next(made for made in found.admin_certificates if made.id == key_id)
    try:
        return issue_admin_certificate(
            KeyPair(found.root_certificate_pem, found.secrets.root_key_pem),
            csr_pem,
            name=noted.name,
            cluster_id=found.id,
            now=datetime.fromtimestamp(noted.issued_at_ns / 1e9, UTC),
            lifetime=timedelta(microseconds=(noted.expires_at_ns - noted.issued_at_ns) / 1e3),
        )
    except SecurityError as error:
        raise InvalidRequest(str(error)) from None
