"""The control API method that issues administrator certificates."""

import time
from datetime import UTC, datetime, timedelta

from swarm import api
from swarm.manager.api.interceptor import Context
from swarm.manager.api.join import manager_addresses
from swarm.manager.api.requests import ControlRequests
from swarm.manager.core.validate import InvalidRequest, cluster
from swarm.manager.manager import Unavailable
from swarm.security.certificates import KeyPair, issue_admin_certificate, node_id_of
from swarm.security.errors import SecurityError


class AdminMethods(ControlRequests):
    async def CreateAdminCertificate(
        self, request: api.CreateAdminCertificateRequest, context: Context
    ) -> api.CreateAdminCertificateResponse:
        return await self.forwarding.on_leader(
            context,
            request,
            self._create,
            lambda leader: leader.CreateAdminCertificate,
        )

    async def _create(
        self, request: api.CreateAdminCertificateRequest, who: str
    ) -> api.CreateAdminCertificateResponse:
        try:
            key_id = node_id_of(request.csr_pem)
        except SecurityError as error:
            raise InvalidRequest(str(error)) from None
        made = cluster.admin_certificate(
            key_id, request.name, request.lifetime_ns, time.time_ns(), who
        )
        # Record the certificate before issuing it, so that no unrecorded certificate can exist.
        await self.commit(
            request.request_id, lambda: cluster.record_certificate(self.manager.store, made)
        )
        found = self.manager.store.cluster()
        if found is None:
            raise Unavailable(
                "This manager is still catching up with the cluster. Try again in a moment."
            )
        return api.CreateAdminCertificateResponse(
            certificate_pem=_issue_recorded(found, request.csr_pem),
            root_certificate_pem=found.root_certificate_pem,
            manager_addresses=[a.address for a in manager_addresses(self.manager.store)],
        )


def _issue_recorded(found: api.Cluster, csr_pem: bytes) -> bytes:
    """Issue the certificate from its stored record, which an earlier leader may have written."""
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
