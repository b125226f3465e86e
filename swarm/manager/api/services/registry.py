"""Control API methods for the cluster's registry. Its server is `swarm.gateways.registry`."""

from dataclasses import dataclass, field
from datetime import UTC, datetime

from swarm import api
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests, on_leader
from swarm.manager.core.controlapi.images import registry
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import image_names
from swarm.model.cluster.ca import cross_certificates
from swarm.security.certificates import KeyPair, issue_registry_certificate
from swarm.security.errors import SecurityError


@dataclass
class RegistryMethods(ControlRequests):
    serves_registry: bool = field(default=False, kw_only=True)

    async def GetRegistry(
        self, request: api.GetRegistryRequest, context: CallContext
    ) -> api.GetRegistryResponse:
        await self.read(context)
        cluster = self.require_cluster()
        serving = {one.id for one in self.store.nodes() if one.description.engine.serves_registry}
        # Right after a restart, this manager's agent hasn't reported the setting yet.
        if self.serves_registry and (own := self.store.member(self.manager.core.raft_id)):
            serving.add(own.node_id)
        return api.GetRegistryResponse(
            addresses=image_names.addresses(self.store, serving),
            root_certificate_pem=cluster.root_certificate_pem,
        )

    @on_leader
    async def UpdateRegistry(
        self, request: api.UpdateRegistryRequest, caller: api.Caller
    ) -> api.UpdateRegistryResponse:
        await self.commit_request(registry.update, request, caller)
        return api.UpdateRegistryResponse()

    async def CheckRegistryAccess(
        self, request: api.CheckRegistryAccessRequest, context: CallContext
    ) -> api.CheckRegistryAccessResponse:
        """Return the user's id. `rights.check_call` has already made the decision."""
        return api.CheckRegistryAccessResponse(user_id=context.caller.user_id)

    async def CreateRegistryCertificate(
        self, request: api.CreateRegistryCertificateRequest, context: CallContext
    ) -> api.CreateRegistryCertificateResponse:
        cluster = self.require_cluster()
        hosts = [one.rpartition(":")[0].strip("[]") for one in image_names.addresses(self.store)]
        try:
            certificate_pem = issue_registry_certificate(
                KeyPair(cluster.root_certificate_pem, cluster.secrets.root_key_pem),
                request.csr_pem,
                hosts=list(dict.fromkeys((*hosts, *image_names.LOOPBACK_HOSTS))),
                cluster_id=cluster.id,
                now=datetime.now(UTC),
            )
        except SecurityError as error:
            raise InvalidRequest(str(error)) from None
        return api.CreateRegistryCertificateResponse(
            certificate_pem=certificate_pem + cross_certificates(cluster)
        )
