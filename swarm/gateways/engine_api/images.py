"""The /images endpoints, which manage the images stored in the cluster."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager
from itertools import groupby

from swarm import api
from swarm.client import InUseError, NotFoundError
from swarm.client.operations.images.images import (
    image_json,
    list_images,
    load_lines,
    prune_images,
    shown_ids,
)
from swarm.gateways.engine_api.protocol import Request, Response, Route, Stream, json_line
from swarm.model.docker.image import history_to_json, size_of
from swarm.model.docker.json_values import ApiError, Json, map_to_json
from swarm.model.limits import IMAGE_BYTES_MAX
from swarm.model.time.durations import NS_PER_SECOND


@contextmanager
def _no_such_image(name: str) -> Generator[None]:
    """Replace a NotFoundError's message with Docker's "No such image", which docker-py checks."""
    try:
        yield
    except NotFoundError:
        raise NotFoundError(f"No such image: {name}") from None


def _list_images(request: Request) -> list[Json]:
    filters = request.filters
    if name := request.query.get("filter"):  # API versions before 1.41 have this parameter.
        filters["reference"] = [name]
    named = groupby(list_images(request.client, filters), key=lambda pair: pair[0].id)
    return [image_summary([*pairs]) for _, pairs in named]


def image_summary(pairs: list[tuple[api.Image, str]]) -> Json:
    """Return an image's summary for `GET /images/json`, listing only the given names."""
    image, names = pairs[0][0], [name for _, name in pairs if name]
    return {
        "Id": image.config_digest,
        "ParentId": "",
        "RepoTags": names,
        "RepoDigests": [f"{name.rpartition(':')[0]}@{image.id}" for name in names],
        "Created": image.created_at_ns // NS_PER_SECOND,
        "Size": size_of(image),
        "SharedSize": -1,
        "Containers": -1,
        "Labels": map_to_json(image.labels) or None,
    }


def _inspect_image(request: Request) -> Json:
    with _no_such_image(request.path["id"]):
        return image_json(request.client, request.path["id"])


def _image_history(request: Request) -> list[Json]:
    with _no_such_image(request.path["id"]):
        return history_to_json(request.client.images.get(request.path["id"]))


def _tag_image(request: Request) -> Response:
    repository, tag = request.query.get("repo", ""), request.query.get("tag")
    with _no_such_image(request.path["id"]):
        request.client.images.tag(request.path["id"], f"{repository}:{tag}" if tag else repository)
    return Response(201)


def _remove_image(request: Request) -> list[Json] | Response:
    images, name = request.client.images, request.path["id"]
    id_by_digest = shown_ids(request.client)
    try:
        with _no_such_image(name):
            removed = images.remove(name, force=request.get_bool("force"))
    except InUseError as error:
        return Response(409, {"message": error.reason})
    return _removed_to_json(removed, id_by_digest)


def _prune_images(request: Request) -> Json:
    filters = request.filters
    dangling = filters.pop("dangling", ["true"])[0].lower()
    if dangling not in ("true", "1", "false", "0"):
        raise ApiError(f"invalid filter 'dangling={dangling}'")
    id_by_digest = shown_ids(request.client)
    answer = prune_images(request.client, filters, every=dangling in ("false", "0"))
    return {
        "ImagesDeleted": _removed_to_json(answer, id_by_digest) or None,
        "SpaceReclaimed": answer.reclaimed_bytes,
    }


def _removed_to_json(
    answer: api.RemoveImageResponse | api.PruneImagesResponse, id_by_digest: Mapping[str, str]
) -> list[Json]:
    untagged = [{"Untagged": name} for name in answer.untagged]
    return [*untagged, *({"Deleted": id_by_digest.get(key, key)} for key in answer.deleted)]


def _load_images(request: Request) -> Stream:
    lines = [
        json_line({"stream": f"{line}\n"}) for line in load_lines(request.client, request.upload)
    ]
    return Stream(request.client.clone(), "application/json", iter(lines))


def _save_images(request: Request) -> Stream:
    names = [request.path["id"]] if "id" in request.path else request.get_all("names")
    client = request.client.clone()

    def pieces() -> Iterator[bytes]:
        with _no_such_image(", ".join(names)):
            yield from (answer.data for answer in client.images.save(names))

    return Stream(client, "application/x-tar", pieces())


ROUTES = (
    Route("GET", "/images/json", _list_images),
    Route("GET", "/images/get", _save_images),
    Route("POST", "/images/load", _load_images, upload_bytes_max=IMAGE_BYTES_MAX),
    Route("POST", "/images/prune", _prune_images),
    Route("GET", "/images/{id:.+}/json", _inspect_image),
    Route("GET", "/images/{id:.+}/history", _image_history),
    Route("GET", "/images/{id:.+}/get", _save_images),
    Route("POST", "/images/{id:.+}/tag", _tag_image),
    Route("DELETE", "/images/{id:.+}", _remove_image),
)
