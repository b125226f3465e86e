"""Serves a session, in which BuildKit asks us for folders, secrets, logins and SSH agents.

Source: docs.docker.com/reference/api/engine, "Initialize interactive session".
"""

from __future__ import annotations

import asyncio
import hashlib
import uuid
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from typing import NamedTuple

from google.protobuf.empty_pb2 import Empty
from google.protobuf.wrappers_pb2 import Int32Value
from grpc import StatusCode

from swarm import api
from swarm.api.v1 import buildkit_pb2 as messages
from swarm.host.background import cancel_and_wait
from swarm.model.images.login import Login
from swarm.model.images.reference import server_of
from swarm.model.limits import SSH_AGENT_MESSAGE_BYTES_MAX
from swarm.model.quoting import quote_word, quote_yaml
from swarm.worker.builds.folders import Folders
from swarm.worker.builds.grpc_server import Call, CallError, GrpcServer, Handler
from swarm.worker.images.registry import decode_logins
from swarm.worker.runtime.driver import RuntimeRefused

_SECRETS = "moby.buildkit.secrets.v1.Secrets"
_AUTH = "moby.filesync.v1.Auth"
_FILES = "moby.filesync.v1.FileSync"
_SSH = "moby.sshforward.v1.SSH"
_HEALTH = "grpc.health.v1.Health"
# This is a HealthCheckResponse with the status SERVING.
_SERVING = Int32Value(value=1)


class Inputs(NamedTuple):
    """The inputs of one run of BuildKit. `context` names one of the `folders`."""

    settings: api.BuildSettings
    dockerfile: Folders
    folders: Folders
    context: str


@asynccontextmanager
async def open_session(engine_socket: str, inputs: Inputs) -> AsyncGenerator[str]:
    """Open a session and yield its id. Raise OSError if the engine can't be reached or refuses.

    In a session, the engine acts as a gRPC client. It mounts the secrets from a tmpfs.
    """
    session_id = uuid.uuid4().hex
    key = hashlib.sha256(inputs.settings.context_key.encode()).hexdigest()
    handler_by_path = _make_handlers(inputs)
    reader, writer = await asyncio.open_unix_connection(engine_socket)
    with closing(writer):
        await _upgrade(reader, writer, session_id, key)
        serving = asyncio.create_task(GrpcServer(reader, writer, handler_by_path).serve())
        try:
            yield session_id
        finally:
            await cancel_and_wait(serving)


async def _upgrade(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, session_id: str, key: str
) -> None:
    """Upgrade the HTTP connection to a session. Sessions with the same key share their folders."""
    writer.write(
        "POST /session HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n"
        f"Content-Length: 0\r\nX-Docker-Expose-Session-Uuid: {session_id}\r\n"
        f"X-Docker-Expose-Session-Sharedkey: {key}\r\n"
        f"X-Docker-Expose-Session-Grpc-Method: /{_FILES}/DiffCopy\r\n"
        f"X-Docker-Expose-Session-Grpc-Method: /{_SECRETS}/GetSecret\r\n"
        f"X-Docker-Expose-Session-Grpc-Method: /{_SSH}/CheckAgent\r\n"
        f"X-Docker-Expose-Session-Grpc-Method: /{_SSH}/ForwardAgent\r\n"
        f"X-Docker-Expose-Session-Grpc-Method: /{_AUTH}/Credentials\r\n\r\n".encode()
    )
    with suppress(asyncio.IncompleteReadError):
        if (await reader.readuntil(b"\r\n\r\n")).split()[1:2] == [b"101"]:
            return
    raise ConnectionError("Docker has refused a session")


def _make_handlers(inputs: Inputs) -> dict[str, Handler]:
    settings = inputs.settings
    logins = {server_of(k): login for k, login in decode_logins(settings.registry_auths).items()}

    async def check_health(call: Call) -> None:
        await call.send_all([_SERVING])

    async def get_secret(call: Call) -> None:
        name = (await call.receive_one(messages.BuildkitId)).id
        if name not in settings.secrets:
            raise CallError(StatusCode.NOT_FOUND, f"secret {name} not found")
        await call.send_all([messages.BuildkitBytes(data=settings.secrets[name])])

    async def check_agent(call: Call) -> None:
        name = (await call.receive_one(messages.BuildkitId)).id or "default"
        if name not in settings.ssh_ids:
            remedy = (
                f"Add `ssh: [{quote_yaml(name)}]` to the service's build, or --ssh "
                f"{quote_word(name)} to the command."
            )
            raise CallError(StatusCode.NOT_FOUND, f"The step needs an SSH key. {remedy}")
        await call.send_all([Empty()])

    async def get_login(call: Call) -> None:
        host = (await call.receive_one(messages.BuildkitLoginRequest)).host
        login = logins.get(server_of(host), Login())
        response = messages.BuildkitLoginResponse(
            username="" if login.identity_token else login.username,
            secret=login.identity_token or login.password,
        )
        await call.send_all([response])

    return {
        f"/{_HEALTH}/Check": check_health,
        f"/{_SECRETS}/GetSecret": get_secret,
        f"/{_AUTH}/Credentials": get_login,
        f"/{_FILES}/DiffCopy": partial(_copy_folder, inputs),
        f"/{_SSH}/CheckAgent": check_agent,
        f"/{_SSH}/ForwardAgent": partial(_forward_agent, inputs.folders),
    }


async def _copy_folder(inputs: Inputs, call: Call) -> None:
    headers = call.headers
    paths = [value for key, value in headers if key == "followpaths"]
    if "followpaths-encoded" in dict(headers):
        paths = []  # Some have characters that a header can't hold. More files do no harm.
    is_dockerfile = ("dir-name", "dockerfile") in headers
    folders, name = (inputs.dockerfile, "") if is_dockerfile else (inputs.folders, inputs.context)
    try:
        listing = api.ContextQuery.Listing(context=name, paths=paths)
        await folders.transfer(listing, call.receive_all(messages.BuildkitPacket), call.send_all)
    except RuntimeRefused as error:
        raise CallError(StatusCode.INVALID_ARGUMENT, str(error)) from None


async def _forward_agent(owner: Folders, call: Call) -> None:
    """Serve one connection of a step to an SSH agent. Each message begins with its length."""
    name, received = dict(call.headers).get("buildkit.ssh.id") or "default", b""
    async for piece in call.receive_all(messages.BuildkitBytes):
        received += piece.data
        while len(received) >= 4:
            end = 4 + int.from_bytes(received[:4])
            if end > SSH_AGENT_MESSAGE_BYTES_MAX:
                return
            if len(received) < end:
                break
            reply = await owner.ask_agent(name, received[4:end])
            await call.send_all([messages.BuildkitBytes(data=len(reply).to_bytes(4) + reply)])
            received = received[end:]
