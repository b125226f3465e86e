"""The /volumes endpoints. Volumes with the same name on several nodes appear as one."""

from __future__ import annotations

from swarm import api
from swarm.client import Client, InUseError, NotFoundError
from swarm.client.operations.container_lookup import list_containers
from swarm.client.operations.data.volumes import (
    create_volume,
    list_mounted,
    list_volumes,
    prune_volumes,
    remove_once_free,
    remove_volumes,
)
from swarm.gateways.engine_api.protocol import ConflictError, Request, Response, Route
from swarm.model.calls.rejections import volume_in_use_message
from swarm.model.docker.json_values import Json, get_map, get_text, reject_keys
from swarm.model.docker.versions import API_VERSION
from swarm.model.docker.volume import volume_to_json
from swarm.model.services.containers import ALIVE_STATES


def _list_volumes(request: Request) -> Json:
    chosen, warnings = list_volumes(request.client, request.filters)
    shown = {found.name: volume_to_json(found) for found in reversed(chosen)}
    return {"Volumes": list(reversed(shown.values())), "Warnings": warnings or None}


def _find_volumes(client: Client, name: str) -> list[api.Volume]:
    """Return the volumes with this name from all nodes. Raise NotFoundError if there are none."""
    found = [volume for volume in list_volumes(client)[0] if volume.name == name]
    if not found:
        raise NotFoundError(f"get {name}: no such volume")
    return found


def _inspect_volume(request: Request) -> Json:
    return volume_to_json(_find_volumes(request.client, request.path["id"])[0])


def _create_volume(request: Request) -> Response:
    body = request.body
    reject_keys(body, ("ClusterVolumeSpec",))
    wanted = api.Volume(
        name=get_text(body, "Name"),
        driver=get_text(body, "Driver"),
        labels=get_map(body, "Labels"),
        options=get_map(body, "DriverOpts"),
    )
    return Response(201, volume_to_json(create_volume(request.client, wanted)))


def _remove_volume(request: Request) -> Response:
    """Remove a volume from all nodes. With `force`, a missing volume isn't an error."""
    client, name = request.client, request.path["id"]
    try:
        remove = remove_volumes if name in list_mounted(client) else remove_once_free
        remove(client, _find_volumes(client, name))
    except NotFoundError:
        if not request.get_bool("force"):
            raise
    except InUseError as error:
        # Our error names tasks. Docker's names containers, which users then pass to `docker rm`.
        users = _containers_with(client, name)
        reason = volume_in_use_message(name, users) if users else error.reason
        raise ConflictError(reason) from None
    return Response(204)


def _containers_with(client: Client, name: str) -> list[str]:
    """Return the ids of the containers that keep the volume from being removed."""
    return [
        container.id
        for container in list_containers(client, with_tasks=True)
        if (container.is_standalone or container.state in ALIVE_STATES)
        and any(mount.source == name for mount in container.spec.task.container.mounts)
    ]


def _prune_volumes(request: Request) -> Json:
    filters = request.filters
    named_too = filters.pop("all", ())
    # Before API version 1.42, a prune also removed volumes that have a name.
    version = tuple(map(int, request.path.get("version", API_VERSION).split(".")))
    every = version < (1, 42) or any(text.lower() in ("true", "1") for text in named_too)
    gone = prune_volumes(request.client, filters, every=every).volumes
    return {
        "VolumesDeleted": list(dict.fromkeys(found.name for found, _ in gone)),
        "SpaceReclaimed": sum(freed for _, freed in gone),
    }


ROUTES = (
    Route("GET", "/volumes", _list_volumes),
    Route("POST", "/volumes/create", _create_volume),
    Route("POST", "/volumes/prune", _prune_volumes),
    Route("GET", "/volumes/{id}", _inspect_volume),
    Route("DELETE", "/volumes/{id}", _remove_volume),
)
