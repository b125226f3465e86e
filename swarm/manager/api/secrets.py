"""Secrets, as users ask for them: never with their data."""

from swarm import api
from swarm.manager.api.interceptor import Context
from swarm.manager.api.requests import ControlRequests
from swarm.manager.api.views import without_data
from swarm.manager.core.requests import RequestIds
from swarm.manager.core.validate import files, resolve


class SecretMethods(ControlRequests):
    async def CreateSecret(
        self, request: api.CreateSecretRequest, context: Context
    ) -> api.CreateSecretResponse:
        return await self.forwarding.on_leader(
            context, request, self._create, lambda leader: leader.CreateSecret
        )

    async def GetSecret(
        self, request: api.GetSecretRequest, context: Context
    ) -> api.GetSecretResponse:
        await self.read(context)
        found = resolve.secret(self.manager.store, request.reference)
        return api.GetSecretResponse(secret=without_data(found))

    async def ListSecrets(
        self, request: api.ListSecretsRequest, context: Context
    ) -> api.ListSecretsResponse:
        await self.read(context)
        return api.ListSecretsResponse(
            secrets=[without_data(row) for row in self.manager.store.secrets()]
        )

    async def UpdateSecret(
        self, request: api.UpdateSecretRequest, context: Context
    ) -> api.UpdateSecretResponse:
        return await self.forwarding.on_leader(
            context, request, self._update, lambda leader: leader.UpdateSecret
        )

    async def RemoveSecret(
        self, request: api.RemoveSecretRequest, context: Context
    ) -> api.RemoveSecretResponse:
        return await self.forwarding.on_leader(
            context, request, self._remove, lambda leader: leader.RemoveSecret
        )

    async def _create(self, request: api.CreateSecretRequest, who: str) -> api.CreateSecretResponse:
        request_id = request.request_id

        def build() -> api.Transaction:
            ids = RequestIds(request_id)
            return files.create_secret(self.manager.store, request.spec, ids, who)

        await self.commit(request_id, build)
        return api.CreateSecretResponse(secret=self._shown(RequestIds(request_id).new()))

    async def _update(self, request: api.UpdateSecretRequest, who: str) -> api.UpdateSecretResponse:
        def build() -> api.Transaction:
            return files.update_secret(
                self.manager.store, request.secret_id, request.version, request.spec, who
            )

        await self.commit(request.request_id, build)
        return api.UpdateSecretResponse(secret=self._shown(request.secret_id))

    async def _remove(self, request: api.RemoveSecretRequest, who: str) -> api.RemoveSecretResponse:
        if self.is_done(request.request_id):
            return api.RemoveSecretResponse(secret_id=request.reference)
        secret_id = resolve.secret(self.manager.store, request.reference).id

        def build() -> api.Transaction:
            return files.remove_secret(self.manager.store, secret_id, who)

        await self.commit(request.request_id, build)
        return api.RemoveSecretResponse(secret_id=secret_id)

    def _shown(self, secret_id: str) -> api.Secret:
        """As it is now; empty if it was removed in the meantime."""
        found = self.manager.store.secret(secret_id)
        return api.Secret() if found is None else without_data(found)
