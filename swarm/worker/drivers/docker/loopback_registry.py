"""A registry on loopback for one copy between the node's store and Docker (docs/design/images.md).

`docker save` and `docker load` move all layers of an image. A push or a pull moves only those that
the other side lacks. Source: the OCI distribution specification 1.1.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import secrets
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

from aiohttp import StreamReader, web

from swarm.host.sockets.http_server import serve_http, trust_client
from swarm.host.uninterrupted import finish_in_thread
from swarm.images.layout import COPY_BYTES, ImageDamaged, StoredImage
from swarm.images.room import check_more
from swarm.model.images.login import Login
from swarm.model.limits import HTTP_FROM_STRANGERS
from swarm.worker.images.store import ImageStore
from swarm.worker.network.kernel.namespace import Namespace
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused

# Docker remembers by address which small layers a registry has, so the port should rarely change.
# These lie above the ports that Linux and the managers hand out.
_PORTS = range(61_000, 61_100)
_NAME = "swarm"
_DIGEST = "{digest:sha256:[0-9a-f]{64}}"
_DIGEST_HEADER = "Docker-Content-Digest"


class LoopbackRegistry:
    """Serves the image `offered`, and accepts pushes. Blobs stay until `protection` is closed."""

    def __init__(
        self,
        store: ImageStore,
        port: int,
        uploads: Path,
        protection: AsyncExitStack,
        offered: StoredImage | None,
    ) -> None:
        self.repository = f"127.0.0.1:{port}/{_NAME}"
        self.login = Login(_NAME, secrets.token_hex(16))
        # The manifest of the pushed image, without any index or attestation around it.
        self.pushed: dict[str, Any] | None = None
        self.disk_error: OSError | None = None
        self._store = store
        self._layout = store.layout
        self._uploads = uploads
        self._protection = protection
        self._offered = [offered.digest, offered.config_digest, *offered.layers] if offered else []
        self.app = web.Application(middlewares=[self._guard])
        upload = f"/v2/{_NAME}/blobs/uploads/{{id:[0-9a-f]{{32}}}}"
        self.app.add_routes(
            [
                web.get("/v2/", self._ping),
                web.get(f"/v2/{_NAME}/manifests/{{digest}}", self._get_manifest),
                web.put(f"/v2/{_NAME}/manifests/{{digest}}", self._put_manifest),
                web.get(f"/v2/{_NAME}/blobs/{_DIGEST}", self._get_blob),
                web.post(f"/v2/{_NAME}/blobs/uploads/", self._append),
                web.patch(upload, self._append),
                web.put(upload, self._finish_upload),
            ]
        )

    @web.middleware
    async def _guard(
        self, request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        shown = request.headers.get("Authorization", "").encode(errors="replace")
        if not secrets.compare_digest(shown, f"Basic {self.login.to_basic()}".encode()):
            return web.Response(status=401, headers={"WWW-Authenticate": f'Basic realm="{_NAME}"'})
        trust_client(request)
        try:
            return await handler(request)
        except (ImageDamaged, ConnectionError):
            pass
        except OSError as error:
            self.disk_error = error
        # After most other errors, Docker tries again for a minute.
        return web.json_response({"errors": [{"code": "DENIED"}]}, status=403)

    async def _ping(self, _request: web.Request) -> web.Response:
        return web.json_response({})

    async def _get_manifest(self, request: web.Request) -> web.StreamResponse:
        digest = request.match_info["digest"]
        if digest not in self._offered:
            return web.Response(status=404)
        kind = self._layout.describe_manifest(digest)["mediaType"]
        headers = {_DIGEST_HEADER: digest, "Content-Type": kind}
        return web.FileResponse(self._layout.blob_path(digest), headers=headers)

    async def _get_blob(self, request: web.Request) -> web.StreamResponse:
        digest = request.match_info["digest"]
        if request.method != "HEAD" and digest not in self._offered:
            return web.Response(status=404)
        self._protection.enter_context(self._layout.protect_blobs([digest]))
        if digest in self._offered and not self._layout.has_blob(digest):
            # Docker asks for a layer that it has if the layers below it have changed.
            restoring = self._store.restore_layers(self._offered)
            try:
                await self._protection.enter_async_context(restoring)
            except (RuntimeRefused, RuntimeFailed, OSError):
                # Docker gives up after wrong content. After an error, it tries again for a minute.
                return web.Response()
        headers = {_DIGEST_HEADER: digest}
        return web.FileResponse(self._layout.blob_path(digest), COPY_BYTES, headers=headers)

    async def _append(self, request: web.Request) -> web.Response:
        upload = self._uploads / request.match_info.get("id", secrets.token_hex(16))
        with upload.open("ab") as file:
            while data := await _read_full(request.content):
                check_more(self._uploads, len(data), "the image")
                await asyncio.to_thread(file.write, data)
            received = f"0-{max(0, file.tell() - 1)}"
        headers = {"Location": f"/v2/{_NAME}/blobs/uploads/{upload.name}", "Range": received}
        return web.Response(status=202, headers=headers | {"Docker-Upload-UUID": upload.name})

    async def _finish_upload(self, request: web.Request) -> web.Response:
        await self._append(request)
        digest = request.query.get("digest", "")
        self._protection.enter_context(self._layout.protect_blobs([digest]))
        upload = self._uploads / request.match_info["id"]
        await finish_in_thread(self._layout.adopt_partial, digest, upload)
        return web.Response(status=201, headers={_DIGEST_HEADER: digest})

    async def _put_manifest(self, request: web.Request) -> web.Response:
        content = await request.read()
        manifest = json.loads(content)
        if "config" in manifest and b"in-toto" not in content:
            self.pushed = manifest
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        return web.Response(status=201, headers={_DIGEST_HEADER: digest})


@asynccontextmanager
async def open_registry(
    store: ImageStore, network: Namespace | None, offered: StoredImage | None = None
) -> AsyncGenerator[LoopbackRegistry]:
    """Serve a registry during the block, in the namespace `network` or else in ours."""
    async with AsyncExitStack() as stack:
        with network.entered() if network else nullcontext():
            listening = stack.enter_context(_listen())
        async with store.scratch_dir() as uploads:
            port = listening.getsockname()[1]
            registry = LoopbackRegistry(store, port, uploads, stack, offered)
            async with serve_http(registry.app, listening, HTTP_FROM_STRANGERS):
                yield registry


async def _read_full(body: StreamReader) -> bytes:
    """Return the next MiB, or the rest. Docker sends 32 KiB at a time, too little for a thread."""
    try:
        return await body.readexactly(COPY_BYTES)
    except asyncio.IncompleteReadError as end:
        return end.partial


def _listen() -> socket.socket:
    for port in _PORTS:
        with suppress(OSError):
            return socket.create_server(("127.0.0.1", port))
    return socket.create_server(("127.0.0.1", 0))
