"""Configs, as users ask for them."""

from swarm import api
from swarm.manager.api.interceptor import Context
from swarm.manager.api.requests import ControlRequests
from swarm.manager.core.requests import RequestIds
from swarm.manager.core.validate import files, resolve
from swarm.model.limits import LISTED_DATA_BYTES_MAX


def _describe(config: api.Config, listed: api.Config) -> None:
    """Copy all but the data."""
    listed.id, listed.who = config.id, config.who
    listed.meta.CopyFrom(config.meta)
    listed.spec.annotations.CopyFrom(config.spec.annotations)
    listed.spec.template_driver = config.spec.template_driver


class ConfigMethods(ControlRequests):
    async def CreateConfig(
        self, request: api.CreateConfigRequest, context: Context
    ) -> api.CreateConfigResponse:
        return await self.forwarding.on_leader(
            context, request, self._create, lambda leader: leader.CreateConfig
        )

    async def GetConfig(
        self, request: api.GetConfigRequest, context: Context
    ) -> api.GetConfigResponse:
        await self.read(context)
        found = resolve.config(self.manager.store, request.reference)
        return api.GetConfigResponse(config=found)

    async def ListConfigs(
        self, request: api.ListConfigsRequest, context: Context
    ) -> api.ListConfigsResponse:
        await self.read(context)
        answer, size = api.ListConfigsResponse(), 0
        for config in self.manager.store.configs():
            size += config.ByteSize()
            listed = answer.configs.add()
            if size <= LISTED_DATA_BYTES_MAX:
                listed.CopyFrom(config)
            else:
                _describe(config, listed)
        return answer

    async def UpdateConfig(
        self, request: api.UpdateConfigRequest, context: Context
    ) -> api.UpdateConfigResponse:
        return await self.forwarding.on_leader(
            context, request, self._update, lambda leader: leader.UpdateConfig
        )

    async def RemoveConfig(
        self, request: api.RemoveConfigRequest, context: Context
    ) -> api.RemoveConfigResponse:
        return await self.forwarding.on_leader(
            context, request, self._remove, lambda leader: leader.RemoveConfig
        )

    async def _create(self, request: api.CreateConfigRequest, who: str) -> api.CreateConfigResponse:
        request_id = request.request_id

        def build() -> api.Transaction:
            ids = RequestIds(request_id)
            return files.create_config(self.manager.store, request.spec, ids, who)

        await self.commit(request_id, build)
        return api.CreateConfigResponse(config=self._shown(RequestIds(request_id).new()))

    async def _update(self, request: api.UpdateConfigRequest, who: str) -> api.UpdateConfigResponse:
        def build() -> api.Transaction:
            return files.update_config(
                self.manager.store, request.config_id, request.version, request.spec, who
            )

        await self.commit(request.request_id, build)
        return api.UpdateConfigResponse(config=self._shown(request.config_id))

    async def _remove(self, request: api.RemoveConfigRequest, who: str) -> api.RemoveConfigResponse:
        if self.is_done(request.request_id):
            return api.RemoveConfigResponse(config_id=request.reference)
        config_id = resolve.config(self.manager.store, request.reference).id

        def build() -> api.Transaction:
            return files.remove_config(self.manager.store, config_id, who)

        await self.commit(request.request_id, build)
        return api.RemoveConfigResponse(config_id=config_id)

    def _shown(self, config_id: str) -> api.Config:
        """As it is now; empty if it was removed in the meantime."""
        found = self.manager.store.config(config_id)
        return api.Config() if found is None else found
