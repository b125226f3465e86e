"""The /volumes endpoints. Volumes with the same name on several nodes appear as one."""

from __future__ import annotations

from swarm import api
from swarm.cli.volume import FILTERS, all_volumes, matches_filters, remove_volumes
from swarm.client import NotFoundError
from swarm.engine_api.protocol import Request, Response, Route
from swarm.model.docker.json_values import Json
from swarm.model.docker.volume import volume_to_json


def _list_volumes(request: Request) -> Json:
    filters = request.get_filters(FILTERS)
    chosen = [found for found in all_volumes(request.client) if matches_filters(found, filters)]
    shown = {found.name: volume_to_json(found) for found in reversed(chosen)}
    return {"Volumes": list(reversed(shown.values())), "Warnings": None}


def _find_volumes(request: Request) -> list[api.Volume]:
    """Return the volumes with the requested name from all nodes, or raise NotFoundError."""
    name = request.path["id"]
    found = [volume for volume in all_volumes(request.client) if volume.name == name]
    if not found:
        raise NotFoundError(f"get {name}: no such volume")
    return found


def _inspect_volume(request: Request) -> Json:
    return volume_to_json(_find_volumes(request)[0])


def _remove_volume(request: Request) -> Response:
    """Remove a volume from all nodes. With `force`, a missing volume isn't an error."""
    try:
        remove_volumes(request.client, _find_volumes(request))
    except NotFoundError:
        if not request.get_bool("force"):
            raise
    return Response(204)


ROUTES = (
    Route("GET", "/volumes", _list_volumes),
    Route("GET", "/volumes/{id}", _inspect_volume),
    Route("DELETE", "/volumes/{id}", _remove_volume),
)
