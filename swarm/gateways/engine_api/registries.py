"""The endpoints that talk to a registry: pull, push, /auth and /distribution."""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.client import NotFoundError, RefusedError, SwarmError
from swarm.gateways.engine_api.protocol import (
    Request,
    Response,
    Route,
    Stream,
    UnsupportedError,
    json_line,
)
from swarm.images.registry_client import DeniedError, RegistryError, check_login
from swarm.model.calls.rejections import ErrorKind
from swarm.model.docker.json_values import ApiError, Json
from swarm.model.images.login import Login
from swarm.model.images.reference import parse, server_of

LOGIN_HEADER = "X-Registry-Auth"
_STATUS_BY_FAILURE = {api.RESOLVE_FAILURE_DENIED: 403, api.RESOLVE_FAILURE_MISSING: 404}


def _pull_image(request: Request) -> Stream | Response:
    """Pull an image into the cluster.

    The response is sent only after the pull has finished, because clients detect a failed pull from
    the HTTP status.
    """
    if "fromSrc" in request.query:
        raise UnsupportedError("`docker import` is not supported. Use `docker load` or a build.")
    image = parse(_with_tag(request.query.get("fromImage", ""), request.query.get("tag", "")))
    name, auth = image.with_default_tag().familiar, request.headers.get(LOGIN_HEADER, "")
    known = {row.id for row in request.client.images.list()}
    try:
        *_, result = request.client.images.pull(name, registry_auth=auth)
    except RefusedError:
        raise
    except SwarmError as error:
        if error.kind == ErrorKind.NOT_IN_REGISTRY:
            return Response(404, {"message": f"No such image: {name}. {error.reason}"})
        return Response(500, {"message": error.reason})
    digest = result.images[0].id
    outcome = "Image is up to date" if digest in known else "Downloaded newer image"
    lines = (
        {"status": f"Pulling from {image.path}", "id": image.digest or image.tag or "latest"},
        {"status": f"Digest: {digest}"},
        {"status": f"Status: {outcome} for {name}"},
    )
    return Stream(request.client.clone(), "application/json", map(json_line, lines))


def _push_image(request: Request) -> Stream:
    wanted = parse(_with_tag(request.path["id"], request.query.get("tag", "")))
    names = [wanted.familiar] if wanted.tag else _tags_of(request, wanted.familiar_name)
    client, auth = request.client.clone(), request.headers.get(LOGIN_HEADER, "")

    def lines() -> Iterator[Json]:
        yield {"status": f"The push refers to repository [{wanted.name}]"}
        try:
            for name in names:
                for progress in client.images.push(name, registry_auth=auth):
                    yield {"status": progress.text.rstrip()}
        except SwarmError as error:
            yield {"errorDetail": {"message": error.reason}, "error": error.reason}

    return Stream(client, "application/json", map(json_line, lines()))


def _tags_of(request: Request, repository: str) -> list[str]:
    names = (name for image in request.client.images.list() for name in image.names)
    found = sorted(name for name in names if name.rpartition(":")[0] == repository)
    if not found:
        raise NotFoundError(f"An image does not exist locally with the tag: {repository}")
    return found


def _with_tag(name: str, tag: str) -> str:
    """Combine a name with Docker's `tag` parameter, which may also hold a digest."""
    if not tag:
        return name
    return f"{parse(name).familiar_name}{'@' if ':' in tag else ':'}{tag}"


def _check_login(request: Request) -> Response:
    """Check credentials for `docker login`. The client stores them."""
    login = Login.from_json(request.body)
    if login is None:
        raise ApiError("The login has no password.")
    fields = {key.lower(): value for key, value in request.body.items()}
    server = server_of(str(fields.get("serveraddress") or ""))
    try:
        check_login(server, login, lambda: request.client.daemon.info().insecure_registries)
    except RegistryError as error:
        return Response(401 if isinstance(error, DeniedError) else 500, {"message": str(error)})
    return Response(200, {"IdentityToken": "", "Status": "Login Succeeded"})


def _inspect_distribution(request: Request) -> Json | Response:
    """Return an image's digest and platforms. Clients ask this before they create a service."""
    name, auth = request.path["id"], request.headers.get(LOGIN_HEADER, "")
    (found,) = request.client.images.resolve([api.ImageQuery(reference=name, registry_auth=auth)])
    if found.error:
        return Response(_STATUS_BY_FAILURE.get(found.failure, 500), {"message": found.error})
    if not found.digest:
        raise NotFoundError(f"No such image: {name}")
    return {
        "Descriptor": {
            "mediaType": found.media_type,
            "digest": found.digest,
            "size": found.size_bytes,
        },
        "Platforms": [{"architecture": one.architecture, "os": one.os} for one in found.platforms],
    }


ROUTES = (
    Route("POST", "/auth", _check_login),
    Route("POST", "/images/create", _pull_image),
    Route("POST", "/images/{id:.+}/push", _push_image),
    Route("GET", "/distribution/{id:.+}/json", _inspect_distribution),
)
