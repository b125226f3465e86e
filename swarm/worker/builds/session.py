"""Serves a session, in which BuildKit asks us for folders, secrets, logins and SSH agents.

Source: docs.docker.com/reference/api/engine, "Initialize interactive session".
"""

from __future__ import annotations

import asyncio
import hashlib
import uuid
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import grpc.aio

from swarm import api
from swarm.api.v1 import buildkit_pb2 as messages
from swarm.host.sockets.unix_path import short_path
from swarm.model.images.login import Login
from swarm.model.images.reference import server_of
from swarm.model.limits import SSH_AGENT_MESSAGE_BYTES_MAX
from swarm.model.quoting import quote_word, quote_yaml
from swarm.worker.builds.folders import Folders
from swarm.worker.images.registry import decode_logins
from swarm.worker.runtime.driver import RuntimeRefused

_SECRETS = "moby.buildkit.secrets.v1.Secrets"
_AUTH = "moby.filesync.v1.Auth"
_FILES = "moby.filesync.v1.FileSync"
_SSH = "moby.sshforward.v1.SSH"
_HEALTH = "grpc.health.v1.Health"
# A serialized HealthCheckResponse with the status SERVING.
_SERVING = b"\x08\x01"
_COPY_BYTES = 1 << 20
_SERVER_OPTIONS = (
    # The headers hold each path of the Dockerfile.
    ("grpc.max_metadata_size", 1 << 20),
    # BuildKit measures the connection with many pings, for which gRPC would close it.
    ("grpc.http2.max_ping_strikes", 0),
)


class Inputs(NamedTuple):
    """The inputs of one run of BuildKit. `context` names one of the `folders`."""

    settings: api.BuildSettings
    dockerfile: Folders
    folders: Folders
    context: str


@asynccontextmanager
async def open_session(engine_socket: str, inputs: Inputs, folder: Path) -> AsyncGenerator[str]:
    """Open a session and yield its id. Raise OSError if the engine can't be reached or refuses.

    In a session, the engine acts as a gRPC client. It mounts the secrets from a tmpfs. Our server's
    socket is created in `folder`, which must be private.
    """
    session_id = uuid.uuid4().hex
    key = hashlib.sha256(inputs.settings.context_key.encode()).hexdigest()
    async with AsyncExitStack() as stack:
        # gRPC can't serve on an existing connection, so we relay the engine's bytes to a socket.
        path = await stack.enter_async_context(_serve(inputs, folder))
        from_server, to_server = await asyncio.open_unix_connection(path, limit=_COPY_BYTES)
        stack.callback(to_server.close)
        from_engine, to_engine = await asyncio.open_unix_connection(engine_socket)
        stack.callback(to_engine.close)
        await _upgrade(from_engine, to_engine, session_id, key)
        for reader, writer in ((from_engine, to_server), (from_server, to_engine)):
            stack.callback(asyncio.create_task(_relay(reader, writer)).cancel)
        yield session_id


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


@asynccontextmanager
async def _serve(inputs: Inputs, folder: Path) -> AsyncGenerator[str]:
    """Run the session's gRPC server, and yield the path of its socket."""
    settings = inputs.settings
    secrets = settings.secrets
    logins = {server_of(k): login for k, login in decode_logins(settings.registry_auths).items()}

    async def check_health(_request: bytes, _context: object) -> bytes:
        return _SERVING

    async def get_secret(request: bytes, context: grpc.aio.ServicerContext[Any, Any]) -> bytes:
        name = messages.BuildkitId.FromString(request).id
        if name not in secrets:
            await context.abort(grpc.StatusCode.NOT_FOUND, f"secret {name} not found")
        return messages.BuildkitBytes(data=secrets[name]).SerializeToString()

    async def check_agent(request: bytes, context: grpc.aio.ServicerContext[Any, Any]) -> bytes:
        name = messages.BuildkitId.FromString(request).id or "default"
        if name not in settings.ssh_ids:
            remedy = (
                f"Add `ssh: [{quote_yaml(name)}]` to the service's build, or --ssh "
                f"{quote_word(name)} to the command."
            )
            await context.abort(grpc.StatusCode.NOT_FOUND, f"The step needs an SSH key. {remedy}")
        return b""

    async def get_login(request: bytes, _context: object) -> bytes:
        host = messages.BuildkitLoginRequest.FromString(request).host
        login = logins.get(server_of(host), Login())
        return messages.BuildkitLoginResponse(
            username="" if login.identity_token else login.username,
            secret=login.identity_token or login.password,
        ).SerializeToString()

    unary, packet = grpc.unary_unary_rpc_method_handler, messages.BuildkitPacket
    copy = grpc.stream_stream_rpc_method_handler(
        partial(_copy_folder, inputs), packet.FromString, packet.SerializeToString
    )
    data = messages.BuildkitBytes
    forward = grpc.stream_stream_rpc_method_handler(
        partial(_forward_agent, inputs.folders), data.FromString, data.SerializeToString
    )
    server = grpc.aio.server(
        handlers=[
            grpc.method_handlers_generic_handler(_HEALTH, {"Check": unary(check_health)}),
            grpc.method_handlers_generic_handler(_SECRETS, {"GetSecret": unary(get_secret)}),
            grpc.method_handlers_generic_handler(_AUTH, {"Credentials": unary(get_login)}),
            grpc.method_handlers_generic_handler(_FILES, {"DiffCopy": copy}),
            grpc.method_handlers_generic_handler(
                _SSH, {"CheckAgent": unary(check_agent), "ForwardAgent": forward}
            ),
        ],
        options=_SERVER_OPTIONS,
    )
    with short_path(folder / "session.sock") as path:
        try:
            server.add_insecure_port(f"unix:{path}")
            await server.start()
            yield str(path)
        finally:
            await server.stop(None)


async def _copy_folder(
    inputs: Inputs,
    packets: AsyncIterator[messages.BuildkitPacket],
    context: grpc.aio.ServicerContext[Any, Any],
) -> None:
    headers = [(key, str(value)) for key, value in context.invocation_metadata() or ()]
    paths = [value for key, value in headers if key == "followpaths"]
    if "followpaths-encoded" in dict(headers):
        paths = []  # Some have characters that a header can't hold. More files do no harm.
    is_dockerfile = ("dir-name", "dockerfile") in headers
    folders, name = (inputs.dockerfile, "") if is_dockerfile else (inputs.folders, inputs.context)
    try:
        listing = api.ContextQuery.Listing(context=name, paths=paths)
        await folders.transfer(listing, packets, context.write)
    except RuntimeRefused as error:
        await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))


async def _forward_agent(
    owner: Folders,
    pieces: AsyncIterator[messages.BuildkitBytes],
    context: grpc.aio.ServicerContext[Any, Any],
) -> None:
    """Serve one connection of a step to an SSH agent. Each message begins with its length."""
    headers = {key: str(value) for key, value in context.invocation_metadata() or ()}
    name, received = headers.get("buildkit.ssh.id") or "default", b""
    async for piece in pieces:
        received += piece.data
        while len(received) >= 4:
            end = 4 + int.from_bytes(received[:4])
            if end > SSH_AGENT_MESSAGE_BYTES_MAX:
                return
            if len(received) < end:
                break
            reply = await owner.ask_agent(name, received[4:end])
            await context.write(messages.BuildkitBytes(data=len(reply).to_bytes(4) + reply))
            received = received[end:]


async def _relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(OSError):
        while data := await reader.read(_COPY_BYTES):
            writer.write(data)
            await writer.drain()
    writer.close()
