"""Control API methods for users and their tokens."""

import time
from datetime import UTC, datetime, timedelta

from swarm import api
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import ControlRequests, on_leader
from swarm.manager.core.controlapi import resolve
from swarm.manager.core.controlapi.cluster import users
from swarm.manager.core.dispatcher.sessions import manager_addresses
from swarm.manager.core.errors import FailedPrecondition, InvalidRequest
from swarm.manager.core.requests import rights
from swarm.model.cluster.ca import root_id_of
from swarm.security.certificates import KeyPair, issue_user_certificate, key_id_of_request
from swarm.security.errors import SecurityError


class UserMethods(ControlRequests):
    @on_leader
    async def CreateUser(
        self, request: api.CreateUserRequest, caller: api.Caller
    ) -> api.CreateUserResponse:
        token = _new_token(self.require_cluster(), request.token, caller)
        key = await self.create_object(
            caller,
            request.request_id,
            lambda ids: users.create(self.store, request.spec, token, ids),
        )
        user = self.written_object(api.User, key)
        return api.CreateUserResponse(user=user, credentials=self._sign_token(user, request.token))

    async def GetUser(
        self, request: api.GetUserRequest, context: CallContext
    ) -> api.GetUserResponse:
        user = await self.read_object(api.User, request.reference, context)
        return api.GetUserResponse(user=user)

    async def ListUsers(
        self, request: api.ListUsersRequest, context: CallContext
    ) -> api.ListUsersResponse:
        await self.read(context)
        return api.ListUsersResponse(users=self.store.rows(api.User))

    @on_leader
    async def UpdateUser(
        self, request: api.UpdateUserRequest, caller: api.Caller
    ) -> api.UpdateUserResponse:
        await self.commit_request(users.update, request, caller)
        return api.UpdateUserResponse(user=self.written_object(api.User, request.user_id))

    @on_leader
    async def RemoveUser(
        self, request: api.RemoveUserRequest, caller: api.Caller
    ) -> api.RemoveUserResponse:
        return api.RemoveUserResponse(user_id=await self.remove_object(api.User, request, caller))

    @on_leader
    async def CreateToken(
        self, request: api.CreateTokenRequest, caller: api.Caller
    ) -> api.CreateTokenResponse:
        token = _new_token(self.require_cluster(), request.token, caller)
        key = resolve.find_object(self.store, api.User, request.reference).id
        await self.commit(
            caller, request.request_id, lambda: users.add_token(self.store, key, token)
        )
        user = self.written_object(api.User, key)
        return api.CreateTokenResponse(credentials=self._sign_token(user, request.token))

    @on_leader
    async def RemoveToken(
        self, request: api.RemoveTokenRequest, caller: api.Caller
    ) -> api.RemoveTokenResponse:
        def build() -> api.Transaction:
            user = rights.user_of(self.store, caller)
            owner = None if rights.is_admin(user) else user
            return users.remove_token(self.store, request.reference, caller.who, owner)

        await self.commit(caller, request.request_id, build)
        return api.RemoveTokenResponse()

    async def GetCaller(
        self, request: api.GetCallerRequest, context: CallContext
    ) -> api.GetCallerResponse:
        user = rights.user_of(self.store, context.caller)
        return api.GetCallerResponse(caller=context.caller, user=user)

    def _sign_token(self, user: api.User, request: api.TokenRequest) -> api.Credentials:
        """Issue the certificate of a token that has been committed."""
        key_id = key_id_of_request(request.csr_pem)
        token = next((token for token in user.tokens if token.id == key_id), None)
        if token is None:
            raise FailedPrecondition("The token has already been revoked. Create another one.")
        cluster = self.require_cluster()
        certificate_pem = issue_user_certificate(
            KeyPair(cluster.root_certificate_pem, cluster.secrets.root_key_pem),
            request.csr_pem,
            name=user.spec.annotations.name,
            cluster_id=cluster.id,
            now=datetime.fromtimestamp(token.issued_at_ns / 1e9, UTC),
            lifetime=timedelta(microseconds=(token.expires_at_ns - token.issued_at_ns) / 1e3),
        )
        return api.Credentials(
            certificate_pem=certificate_pem,
            root_certificate_pem=cluster.root_certificate_pem,
            manager_addresses=[manager.address for manager in manager_addresses(self.store)],
        )


def _new_token(cluster: api.Cluster, request: api.TokenRequest, caller: api.Caller) -> api.Token:
    try:
        key_id = key_id_of_request(request.csr_pem)
    except SecurityError as error:
        raise InvalidRequest(str(error)) from None
    token = users.new_token(key_id, request, time.time_ns(), caller.who)
    token.root_id = root_id_of(cluster.root_certificate_pem)
    return token
