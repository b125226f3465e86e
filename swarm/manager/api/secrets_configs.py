"""Control API methods for secrets and configs. A secret's data is never returned."""

from swarm import api
from swarm.manager.api.interceptor import Context
from swarm.manager.api.requests import ControlRequests, on_leader
from swarm.manager.core.store import redacted
from swarm.manager.core.validate import secrets_configs
from swarm.model.limits import LISTED_DATA_BYTES_MAX


class SecretConfigMethods(ControlRequests):
    @on_leader
    async def CreateSecret(
        self, request: api.CreateSecretRequest, who: str
    ) -> api.CreateSecretResponse:
        key = await self._create_from_spec(request, who)
        return api.CreateSecretResponse(secret=self.written_object(api.Secret, key))

    async def GetSecret(
        self, request: api.GetSecretRequest, context: Context
    ) -> api.GetSecretResponse:
        found = await self.read_object(api.Secret, request.reference, context)
        return api.GetSecretResponse(secret=found)

    async def ListSecrets(
        self, request: api.ListSecretsRequest, context: Context
    ) -> api.ListSecretsResponse:
        await self.read(context)
        return api.ListSecretsResponse(
            secrets=[redacted(row) for row in self.store.rows(api.Secret)]
        )

    @on_leader
    async def UpdateSecret(
        self, request: api.UpdateSecretRequest, who: str
    ) -> api.UpdateSecretResponse:
        await self._update_labels(request.secret_id, request, who)
        return api.UpdateSecretResponse(secret=self.written_object(api.Secret, request.secret_id))

    @on_leader
    async def RemoveSecret(
        self, request: api.RemoveSecretRequest, who: str
    ) -> api.RemoveSecretResponse:
        key = await self.remove_object(api.Secret, request, who)
        return api.RemoveSecretResponse(secret_id=key)

    @on_leader
    async def CreateConfig(
        self, request: api.CreateConfigRequest, who: str
    ) -> api.CreateConfigResponse:
        key = await self._create_from_spec(request, who)
        return api.CreateConfigResponse(config=self.written_object(api.Config, key))

    async def GetConfig(
        self, request: api.GetConfigRequest, context: Context
    ) -> api.GetConfigResponse:
        found = await self.read_object(api.Config, request.reference, context)
        return api.GetConfigResponse(config=found)

    async def ListConfigs(
        self, request: api.ListConfigsRequest, context: Context
    ) -> api.ListConfigsResponse:
        await self.read(context)
        answer, size = api.ListConfigsResponse(), 0
        for config in self.store.rows(api.Config):
            size += config.ByteSize()
            listed = answer.configs.add()
            if size <= LISTED_DATA_BYTES_MAX:
                listed.CopyFrom(config)
            else:
                _copy_metadata(config, listed)
        return answer

    @on_leader
    async def UpdateConfig(
        self, request: api.UpdateConfigRequest, who: str
    ) -> api.UpdateConfigResponse:
        await self._update_labels(request.config_id, request, who)
        return api.UpdateConfigResponse(config=self.written_object(api.Config, request.config_id))

    @on_leader
    async def RemoveConfig(
        self, request: api.RemoveConfigRequest, who: str
    ) -> api.RemoveConfigResponse:
        key = await self.remove_object(api.Config, request, who)
        return api.RemoveConfigResponse(config_id=key)

    async def _create_from_spec(
        self, request: api.CreateSecretRequest | api.CreateConfigRequest, who: str
    ) -> str:
        return await self.create_object(
            request.request_id,
            lambda ids: secrets_configs.create(self.store, request.spec, ids, who),
        )

    async def _update_labels(
        self, key: str, request: api.UpdateSecretRequest | api.UpdateConfigRequest, who: str
    ) -> None:
        await self.commit(
            request.request_id,
            lambda: secrets_configs.update(self.store, key, request.version, request.spec, who),
        )


def _copy_metadata(config: api.Config, listed: api.Config) -> None:
    listed.id, listed.who = config.id, config.who
    listed.meta.CopyFrom(config.meta)
    listed.spec.annotations.CopyFrom(config.spec.annotations)
    listed.spec.template_driver = config.spec.template_driver
