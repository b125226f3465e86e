"""Finds the token in a request, and asks the manager whether its holder may pull or push."""

from __future__ import annotations

import asyncio
import base64
import hashlib
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

from aiohttp import web

from swarm.client import Client, InvalidTokenError
from swarm.gateways.registry.errors import RequestError
from swarm.host.sockets.http_server import LoginThrottle
from swarm.model.calls.acting import Visitor
from swarm.security.errors import SecurityError
from swarm.security.user_tokens import token_id_of

# A holder can spell one token in many ways, so the list of accepted passwords needs a limit.
_ACCEPTED_MAX = 1_000


class User(NamedTuple):
    """The sender of a request. All calls of `client` have only this user's rights."""

    id: str
    client: Client


class Logins:
    def __init__(self, client: Client) -> None:
        self._client = client
        self._throttle = LoginThrottle()
        # A password that was accepted last time skips the throttle, but not the manager's check.
        self._token_id_by_digest: dict[bytes, str] = {}

    @asynccontextmanager
    async def admit_user(self, request: web.Request, push_name: str) -> AsyncGenerator[User]:
        """Yield the sender if it may pull, and also push under `push_name` unless that is empty.

        The sender must also be allowed to read the blob that the URL names.
        Raise RequestError if the token is missing or damaged, and SwarmError if it is refused.
        """
        password = password_of(request)
        digest = hashlib.sha256(password.encode(errors="replace")).digest()
        token_id = self._token_id_by_digest.get(digest) or await self._read_token(request, password)
        blob = request.match_info.get("digest", "")
        visitor = Visitor(token_id, address=request.remote or "")
        with self._client.clone(acts_as=visitor) as client:
            try:
                user_id = await asyncio.to_thread(client.registry.check_access, push_name, blob)
            except InvalidTokenError:
                self._token_id_by_digest.pop(digest, None)
                raise
            if len(self._token_id_by_digest) >= _ACCEPTED_MAX:
                self._token_id_by_digest.clear()
            self._token_id_by_digest[digest] = token_id
            yield User(user_id, client)

    async def _read_token(self, request: web.Request, password: str) -> str:
        if not password:
            raise RequestError("UNAUTHORIZED", "Log in with a token from `swarmctl user create`.")
        await self._throttle.obey_rate_limit(request)
        try:
            return token_id_of(password)
        except SecurityError as error:
            raise RequestError("UNAUTHORIZED", str(error)) from None


def password_of(request: web.Request) -> str:
    """Return the request's password or "". The name is ignored, because a token names its user."""
    scheme, _, value = request.headers.get("Authorization", "").partition(" ")
    if scheme.lower() == "bearer":
        return value
    with suppress(ValueError):
        return "".join(base64.b64decode(value).decode().partition(":")[2].split())
    return ""
