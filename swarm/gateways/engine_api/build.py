"""POST /build, which builds an image on the cluster as `swarmctl build` does.

Clients upload the build context and read a stream of JSON messages, as with Docker's classic
builder. The node still builds with BuildKit.
"""

from __future__ import annotations

import base64
import json
import platform
import tempfile
from collections.abc import Iterator
from typing import IO

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.images.builds import build_requests
from swarm.client.operations.pruning import find_deployer
from swarm.gateways.engine_api.protocol import Request, Route, Stream, UnsupportedError, json_line
from swarm.images import dockerfile
from swarm.images.archives import UnusableArchive, copy_as_root, open_archive, read_file
from swarm.images.bases import base_images
from swarm.images.dockerignore import check_uploaded_ignore
from swarm.images.platforms import automatic_arguments
from swarm.model.docker.json_values import ApiError, Json, get_object
from swarm.model.images.login import Login
from swarm.model.images.reference import parse, server_of
from swarm.model.limits import BUILD_CONTEXT_BYTES_MAX, DOCKERFILE_BYTES_MAX
from swarm.model.text_files import NotTextError

_UNUSED_OPTIONS = (
    "cpuperiod",
    "cpushares",
    "extrahosts",
    "networkmode",
    "outputs",
    "shmsize",
    "squash",
)
# Ignoring these options would lift a limit of the build.
_REFUSED_OPTIONS = (
    "cgroupparent", "cpuquota", "cpusetcpus", "cpusetmems", "memory", "memswap", "networkmode",
    "securityopt", "ulimits",
)  # fmt: skip
# These values of a refused option ask for no limit.
_UNLIMITED = ("-1", "bridge", "host")
# Clients send these values for options that the user hasn't set.
_UNSET = ("", "0", "null", "[]", "default", "False", "false")


def _build(request: Request) -> Stream:
    if request.query.get("version") == "2":
        _refuse_buildkit(request)
    if request.query.get("remote"):
        raise UnsupportedError("Building from a URL is not supported. Use `swarmctl build URL`.")
    for name in _REFUSED_OPTIONS:
        if request.query.get(name, "") not in (*_UNSET, *_UNLIMITED):
            raise UnsupportedError(f"The build option {name} is not supported. Build without it.")
    settings = _parse_settings(request)
    logins = _parse_logins(request)
    client = request.client.clone()

    def lines() -> Iterator[bytes]:
        with tempfile.TemporaryFile() as archive:
            _receive_context(request.upload, archive, settings)
            for registry in dockerfile.registries_of(settings.bases):
                if login := logins.get(server_of(registry)):
                    settings.registry_auths[registry] = login.to_header(registry)
            for message in _run_build(client, request, settings, archive):
                yield json_line(message)

    return Stream(client, "application/json", lines())


def _refuse_buildkit(_request: Request) -> None:
    raise UnsupportedError(
        "This socket can't serve buildx or other BuildKit clients. Set DOCKER_BUILDKIT=0 and run "
        "`docker build` or `docker compose build`, or use `swarmctl build`. "
        "The cluster still builds Dockerfiles that need BuildKit."
    )


def _parse_settings(request: Request) -> api.BuildSettings:
    return api.BuildSettings(
        names=[parse(tag).with_default_tag().familiar for tag in request.get_all("t") if tag],
        dockerfile=request.query.get("dockerfile") or "Dockerfile",
        build_args=_parse_map(request, "buildargs"),
        labels=_parse_map(request, "labels"),
        target=request.query.get("target", ""),
        platform=request.query.get("platform", ""),
        no_cache=request.get_bool("nocache"),
        pull=request.get_bool("pull"),
    )


def _parse_map(request: Request, name: str) -> dict[str, str]:
    """Parse a parameter that holds a JSON object of strings. A null value counts as not set."""
    found = get_object({name: json.loads(request.query.get(name) or "null")}, name) or {}
    if not all(isinstance(value, str | None) for value in found.values()):
        raise ApiError(f"invalid {name}: its values must be strings")
    return {key: value for key, value in found.items() if value is not None}


def _parse_logins(request: Request) -> dict[str, Login | None]:
    """Parse the X-Registry-Config header into a map from registry server to credentials.

    Raise ApiError if the header is malformed.
    """
    header = request.headers.get("X-Registry-Config", "")
    try:
        found: Json = json.loads(base64.urlsafe_b64decode(f"{header}==") or "{}") or {}
        return {server_of(server): Login.from_json(fields) for server, fields in found.items()}
    except (ValueError, AttributeError, RecursionError):
        raise ApiError("The registry logins can't be read. Run `docker login` again.") from None


def _receive_context(upload: IO[bytes], archive: IO[bytes], settings: api.BuildSettings) -> None:
    """Write the uploaded context to `archive`, and add its base images to `settings`."""
    try:
        copy_as_root(upload, archive, BUILD_CONTEXT_BYTES_MAX)
        archive.seek(0)
        with open_archive(archive) as tar:
            text = read_file(tar, settings.dockerfile, DOCKERFILE_BYTES_MAX)
            # Docker also accepts the default name in lowercase.
            if text is None and settings.dockerfile == "Dockerfile":
                text = read_file(tar, "dockerfile", DOCKERFILE_BYTES_MAX)
                settings.dockerfile = "Dockerfile" if text is None else "dockerfile"
            check_uploaded_ignore(tar, settings.dockerfile)
        if text is None:
            raise ApiError(f"Cannot locate specified Dockerfile: {settings.dockerfile}")
        instructions = dockerfile.parse(dockerfile.decode(text, settings.dockerfile))
        automatic = automatic_arguments(platform.machine(), settings.platform)
        settings.bases[:] = base_images(instructions, settings, automatic)
    except (UnusableArchive, OSError) as error:
        raise ApiError(f"The build context can't be used: {error}") from None
    except NotTextError as error:
        raise ApiError(str(error)) from None
    except dockerfile.DockerfileError as error:
        raise ApiError(f"dockerfile parse error line {error}") from None
    archive.seek(0)


def _run_build(
    client: Client, request: Request, settings: api.BuildSettings, archive: IO[bytes]
) -> Iterator[Json]:
    """Run a build and yield its JSON progress messages.

    As in Docker, a failed build is reported in the last message and doesn't raise an exception.
    """
    quiet = request.get_bool("q")
    held = [
        {"stream": f"[Warning] The build option {name} is not used.\n"}
        for name in _UNUSED_OPTIONS
        if request.query.get(name, "") not in _UNSET
    ]
    try:
        for progress in client.images.build(build_requests(settings, archive)):
            if progress.images:
                yield from _report_image(progress.images[0], settings, quiet=quiet)
                return
            held.append({"stream": progress.text})
            if not quiet:
                yield from held
                held.clear()
        reason = "The build ended without a result. Look in the manager's log."
    except SwarmError as error:
        reason = error.reason
    yield from held
    yield {"errorDetail": {"message": reason}, "error": reason}


def _report_image(image: api.Image, settings: api.BuildSettings, *, quiet: bool) -> Iterator[Json]:
    yield {"aux": {"ID": image.config_digest}}
    if quiet:
        yield {"stream": f"{image.config_digest}\n"}
        return
    yield {"stream": f"Successfully built {image.config_digest.removeprefix('sha256:')[:12]}\n"}
    for name in settings.names:
        yield {"stream": f"Successfully tagged {name}\n"}


def _prune_cache(request: Request) -> Json:
    """Prune the nodes' build caches.

    A cache can't be pruned selectively, so nothing is removed if the request has filters. Nor
    is it for a deployer, because a refusal would end `docker system prune` with an error.
    """
    freed_bytes = 0
    if not request.filters and find_deployer(request.client) is None:
        only_caches = api.PruneImagesRequest(all=request.get_bool("all"), only_caches=True)
        freed_bytes = request.client.images.prune(only_caches).reclaimed_bytes
    return {"CachesDeleted": None, "SpaceReclaimed": freed_bytes}


ROUTES = (
    Route("POST", "/build", _build, upload_bytes_max=BUILD_CONTEXT_BYTES_MAX),
    Route("POST", "/build/prune", _prune_cache),
    # If an engine has no BuildKit, buildx looks for this container, and then creates it. A build in
    # it would succeed without giving its image to the cluster.
    Route("GET", "/containers/buildx_buildkit_{builder}/json", _refuse_buildkit),
)
