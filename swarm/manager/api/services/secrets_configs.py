"""Control API methods for secrets and configs. A secret's data is never returned."""

from swarm import api
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests, on_leader
from swarm.manager.core.controlapi.secrets import secrets_configs
from swarm.manager.core.store import redacted
from swarm.manager.core.store.kinds import by_certificate
from swarm.model.limits import LISTED_DATA_BYTES_MAX


class SecretConfigMethods(ControlRequests):
    @on_leader
    async def CreateSecret(
        self, request: api.CreateSecretRequest, caller: api.Caller
    ) -> api.CreateSecretResponse:
        key = await self._create_from_spec(request, caller)
        return api.CreateSecretResponse(secret=self.written_object(api.Secret, key))

    async def GetSecret(
        self, request: api.GetSecretRequest, context: CallContext
    ) -> api.GetSecretResponse:
        found = await self.read_object(api.Secret, request.reference, context)
        return api.GetSecretResponse(secret=found)

    async def ListSecrets(
        self, request: api.ListSecretsRequest, context: CallContext
    ) -> api.ListSecretsResponse:
        await self.read(context)
        return api.ListSecretsResponse(
            secrets=[redacted(row) for row in self.store.rows(api.Secret)]
        )

    @on_leader
    async def UpdateSecret(
        self, request: api.UpdateSecretRequest, caller: api.Caller
    ) -> api.UpdateSecretResponse:
        await self._update_labels(request.secret_id, request, caller)
        return api.UpdateSecretResponse(secret=self.written_object(api.Secret, request.secret_id))

    @on_leader
    async def RemoveSecret(
        self, request: api.RemoveSecretRequest, caller: api.Caller
    ) -> api.RemoveSecretResponse:
        key = await self.remove_object(api.Secret, request, caller)
        return api.RemoveSecretResponse(secret_id=key)

    @on_leader
    async def CreateConfig(
        self, request: api.CreateConfigRequest, caller: api.Caller
    ) -> api.CreateConfigResponse:
        key = await self._create_from_spec(request, caller)
        return api.CreateConfigResponse(config=self.written_object(api.Config, key))

    async def GetConfig(
        self, request: api.GetConfigRequest, context: CallContext
    ) -> api.GetConfigResponse:
        found = await self.read_object(api.Config, request.reference, context)
        return api.GetConfigResponse(config=found)

    async def ListConfigs(
        self, request: api.ListConfigsRequest, context: CallContext
    ) -> api.ListConfigsResponse:
        await self.read(context)
        answer, size = api.ListConfigsResponse(), 0
        certificates = self.store.find(api.Config, by_certificate, True)
        for config in certificates if request.only_certificates else self.store.rows(api.Config):
            size += config.ByteSize()
            listed = answer.configs.add()
            if size <= LISTED_DATA_BYTES_MAX:
                listed.CopyFrom(config)
            else:
                _copy_metadata(config, listed)
        return answer

    @on_leader
    async def UpdateConfig(
        self, request: api.UpdateConfigRequest, caller: api.Caller
    ) -> api.UpdateConfigResponse:
        await self._update_labels(request.config_id, request, caller)
        return api.UpdateConfigResponse(config=self.written_object(api.Config, request.config_id))

    @on_leader
    async def RemoveConfig(
        self, request: api.RemoveConfigRequest, caller: api.Caller
    ) -> api.RemoveConfigResponse:
        key = await self.remove_object(api.Config, request, caller)
        return api.RemoveConfigResponse(config_id=key)

    async def _create_from_spec(
        self, request: api.CreateSecretRequest | api.CreateConfigRequest, caller: api.Caller
    ) -> str:
        return await self.create_object(
            caller,
            request.request_id,
            lambda ids: secrets_configs.create(self.store, request.spec, ids, caller.who),
        )

    async def _update_labels(
        self,
        key: str,
        request: api.UpdateSecretRequest | api.UpdateConfigRequest,
        caller: api.Caller,
    ) -> None:
        await self.commit(
            caller,
            request.request_id,
            lambda: secrets_configs.update(
                self.store, key, request.version, request.spec, caller.who
            ),
        )


def _copy_metadata(config: api.Config, listed: api.Config) -> None:
    listed.id, listed.who = config.id, config.who
    listed.meta.CopyFrom(config.meta)
    listed.spec.annotations.CopyFrom(config.spec.annotations)
    listed.spec.template_driver = config.spec.template_driver
