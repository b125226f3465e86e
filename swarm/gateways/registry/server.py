"""The registry's HTTP endpoints, as the OCI distribution specification 1.1 defines them.

All repositories share their blobs. Nothing can be deleted here, so a token can't remove an image.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from typing import TypeVar

from aiohttp import web

from swarm.client import InvalidTokenError, RefusedError, SwarmError
from swarm.gateways.registry.blobs import Blobs, upload_key
from swarm.gateways.registry.errors import RequestError
from swarm.gateways.registry.images import Images
from swarm.gateways.registry.logins import Logins, User, password_of
from swarm.host.disk import FatalDiskError
from swarm.host.sockets.http_server import trust_client
from swarm.images.layout import COPY_BYTES, MANIFEST_BYTES_MAX
from swarm.model.images.reference import InvalidReference, Reference, parse

T = TypeVar("T")

# A request fails if its body makes no progress for this long.
_STALL_S = 120.0
# Loading or fetching an image can take minutes, so these calls run in a dedicated thread pool.
_IMAGE_THREADS = 32
_REPOSITORY = "/v2/{name:.+}"
_UPLOAD = _REPOSITORY + "/blobs/uploads/{id:[0-9a-f]{32}}"
_DIGEST_HEADER = "Docker-Content-Digest"
_USER = ContextVar[User]("user")
_READS = ("GET", "HEAD")


class Server:
    def __init__(self, logins: Logins, blobs: Blobs) -> None:
        self._logins = logins
        self._blobs = blobs
        self._images = Images(blobs)
        self._threads = ThreadPoolExecutor(_IMAGE_THREADS)
        self.app = web.Application(middlewares=[self._guard])
        self.app.add_routes(
            [
                web.get("/token", self._get_token),
                web.get("/v2/", self._ping),
                web.get(_REPOSITORY + "/tags/list", self._list_tags),
                web.get(_REPOSITORY + "/manifests/{version}", self._get_manifest),
                web.put(_REPOSITORY + "/manifests/{version}", self._put_manifest),
                web.get(_REPOSITORY + "/blobs/{digest}", self._get_blob),
                web.post(_REPOSITORY + "/blobs/uploads/", self._start_upload),
                web.get(_UPLOAD, self._get_upload),
                web.patch(_UPLOAD, self._patch_upload),
                web.put(_UPLOAD, self._put_upload),
                web.delete(_UPLOAD, self._delete_upload),
            ]
        )

    @web.middleware
    async def _guard(
        self, request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        """Have the manager admit each request, and convert errors to the specification's JSON."""
        try:
            async with self._logins.admit_user(request, _push_name_of(request)) as user:
                trust_client(request)
                _USER.set(user)
                response = await handler(request)
        except (
            RequestError,
            web.HTTPMethodNotAllowed,
            SwarmError,
            OSError,
            FatalDiskError,
        ) as error:
            response = _error_response(request, _as_request_error(error))
        response.headers["Docker-Distribution-API-Version"] = "registry/2.0"
        return response

    async def _get_token(self, request: web.Request) -> web.Response:
        """Return the password as a bearer token.

        `docker login` shows why a login has failed only if the error comes from such an address.
        """
        headers = {"Cache-Control": "no-store"}
        return web.json_response({"token": password_of(request)}, headers=headers)

    async def _ping(self, _request: web.Request) -> web.Response:
        return web.json_response({})

    async def _list_tags(self, request: web.Request) -> web.Response:
        name = request.match_info["name"]
        tags = await self._in_thread(self._images.tags, _reference_of(request))
        if not tags:
            raise RequestError("NAME_UNKNOWN", f"The cluster has no image {name}.")
        tags = [tag for tag in tags if tag > request.query.get("last", "")]
        if limit := re.fullmatch("[0-9]{1,9}", request.query.get("n", "")):
            tags = tags[: int(limit[0])]
        return web.json_response({"name": name, "tags": tags})

    async def _get_manifest(self, request: web.Request) -> web.Response:
        found = await self._in_thread(self._images.find, _reference_of(request))
        headers = {_DIGEST_HEADER: found.digest, "Content-Type": found.media_type}
        return web.Response(body=found.content, headers=headers)

    async def _put_manifest(self, request: web.Request) -> web.Response:
        image, content = _reference_of(request), bytearray()
        async for piece in _body_of(request):
            content += piece
            if len(content) > MANIFEST_BYTES_MAX:
                raise RequestError("SIZE_INVALID", "The manifest is larger than 1 MiB.")
        digest = await self._in_thread(self._images.add, image, bytes(content))
        return _created(request, "manifests", digest)

    async def _get_blob(self, request: web.Request) -> web.FileResponse:
        digest = request.match_info["digest"]
        file = self._blobs.find(digest)
        if file is None:
            raise RequestError("BLOB_UNKNOWN", f"This manager has no blob {digest}.")
        return web.FileResponse(file, COPY_BYTES, headers={_DIGEST_HEADER: digest})

    async def _start_upload(self, request: web.Request) -> web.Response:
        mounted = request.query.get("mount")
        if mounted and self._blobs.find(mounted):
            return _created(request, "blobs", mounted)
        upload_id = self._blobs.start_upload(_USER.get().id)
        if "digest" in request.query:
            return await self._finish_upload(request, upload_id)
        return self._upload_status(request, upload_id, 202)

    async def _get_upload(self, request: web.Request) -> web.Response:
        return self._upload_status(request, request.match_info["id"], 204)

    async def _patch_upload(self, request: web.Request) -> web.Response:
        await self._blobs.append(
            _own_upload(request.match_info["id"]), _offset_of(request), _body_of(request)
        )
        return self._upload_status(request, request.match_info["id"], 202)

    async def _put_upload(self, request: web.Request) -> web.Response:
        return await self._finish_upload(request, request.match_info["id"])

    async def _delete_upload(self, request: web.Request) -> web.Response:
        self._blobs.cancel_upload(_own_upload(request.match_info["id"]))
        return web.Response(status=204)

    async def _finish_upload(self, request: web.Request, upload_id: str) -> web.Response:
        digest = request.query.get("digest", "")
        await self._blobs.append(_own_upload(upload_id), _offset_of(request), _body_of(request))
        await self._blobs.finish_upload(_own_upload(upload_id), digest)
        return _created(request, "blobs", digest)

    def _upload_status(self, request: web.Request, upload_id: str, status: int) -> web.Response:
        headers = {
            "Location": f"{_path_of(request)}/blobs/uploads/{upload_id}",
            "Range": f"0-{max(0, self._blobs.upload_bytes(_own_upload(upload_id)) - 1)}",
            "Docker-Upload-UUID": upload_id,
        }
        return web.Response(status=status, headers=headers)

    async def _in_thread(self, work: Callable[..., T], *arguments: object) -> T:
        """Call a method of `Images` with the user's client."""
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._threads, work, _USER.get().client, *arguments)


def _own_upload(upload_id: str) -> str:
    return upload_key(_USER.get().id, upload_id)


def _push_name_of(request: web.Request) -> str:
    """Return the name under which a request writes, or "" if it only reads or has no route."""
    if request.method in _READS or "name" not in request.match_info:
        return ""
    image = _reference_of(request)
    return image.familiar if image.tag else image.familiar_name


def _reference_of(request: web.Request) -> Reference:
    """Return the repository that the URL names, with its tag or digest if it has one."""
    name, version = request.match_info["name"], request.match_info.get("version", "")
    try:
        if not re.fullmatch("[a-z0-9._/-]+", name):
            raise InvalidReference("a repository name has only a-z, 0-9 and . _ - /")
        return parse(f"{name}{'@' if ':' in version else ':'}{version}" if version else name)
    except InvalidReference as error:
        raise RequestError("NAME_INVALID", str(error)) from None


def _path_of(request: web.Request) -> str:
    _reference_of(request)
    return f"/v2/{request.match_info['name']}"


def _offset_of(request: web.Request) -> int | None:
    """Return the position of a chunk within its blob, or None if the client doesn't say."""
    found = re.match("(?:bytes[ =])?([0-9]{1,18})-", request.headers.get("Content-Range", ""))
    return int(found[1]) if found else None


async def _body_of(request: web.Request) -> AsyncIterator[bytes]:
    try:
        while piece := await asyncio.wait_for(request.content.read(COPY_BYTES), _STALL_S):
            yield piece
    except (TimeoutError, web.RequestPayloadError):
        raise ConnectionError("The upload stopped before it was complete.") from None


def _created(request: web.Request, kind: str, digest: str) -> web.Response:
    headers = {"Location": f"{_path_of(request)}/{kind}/{digest}", _DIGEST_HEADER: digest}
    return web.Response(status=201, headers=headers)


def _as_request_error(error: Exception) -> RequestError:
    match error:
        case RequestError():
            return error
        case web.HTTPMethodNotAllowed():
            hint = "The registry can't do this. Remove images with `swarmctl image rm`."
            return RequestError("UNSUPPORTED", hint)
        case InvalidTokenError():
            return RequestError("UNAUTHORIZED", error.reason)
        case RefusedError():
            return RequestError("DENIED", error.reason)
        case _:
            return RequestError("UNAVAILABLE", getattr(error, "strerror", "") or str(error))


def _error_response(request: web.Request, error: RequestError) -> web.Response:
    body = {"errors": [{"code": error.code, "message": str(error)}]}
    response = web.json_response(body, status=error.status)
    if error.code == "UNAUTHORIZED":
        # Only Docker's containerd store skips the ping. It wouldn't trust our certificate when it
        # fetches a token (moby issue 52361).
        bearer = f'Bearer realm="https://{request.host}/token",service="swarm"'
        is_ping = request.path == "/v2/"
        response.headers["WWW-Authenticate"] = bearer if is_ping else 'Basic realm="swarm"'
    return response
