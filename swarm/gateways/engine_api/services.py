"""The /services endpoints."""

from __future__ import annotations

from contextlib import suppress

from swarm import api
from swarm.client import Client, NotFoundError
from swarm.client.operations.filters import matcher
from swarm.client.operations.images.digests import fall_back, is_pinned_to, needs_digest
from swarm.client.operations.names import call_with_name
from swarm.client.operations.stacks.missing_inputs import find_missing_volumes
from swarm.gateways.engine_api.protocol import Request, Response, Route
from swarm.gateways.engine_api.registries import LOGIN_HEADER
from swarm.model.docker.json_values import ApiError, Json
from swarm.model.docker.preserve_fields import preserve_service_fields
from swarm.model.docker.service import service_spec_from_json, service_to_json
from swarm.model.docker.service_defaults import find_explicit_defaults, hide_defaults
from swarm.model.images.reference import short_name
from swarm.model.networks.proxy import gather_labels
from swarm.model.services.autoscaling import warn_of_ignored_count
from swarm.model.services.containers import is_container
from swarm.model.services.modes import drop_inapplicable_settings
from swarm.model.stacks.external_volumes import describe_missing_external, list_external_volumes
from swarm.model.stacks.stacks import DEFAULT_NETWORK, stack_of


def list_services(request: Request, *, is_for_proxy: bool = False) -> list[Json]:
    passes = matcher(request.client, "service", request.filters)
    views = request.client.services.list()
    for view in views if is_for_proxy else ():
        view.spec.annotations.labels.update(gather_labels(view.spec))
    return [
        _service_for_clients(request, view)
        for view in views
        if not is_container(view.spec) and passes(view)
    ]


def _inspect_service(request: Request) -> Json:
    return _service_for_clients(request, request.client.services.get(request.path["id"]))


def _service_for_clients(request: Request, view: api.ServiceView) -> Json:
    if not request.client.short_specs:  # Only the limited sockets use them, and can't update.
        request.shown_services.record_service(view)
    shown = service_to_json(view, with_status=request.get_bool("status"))
    if not request.get_bool("insertDefaults"):
        hide_defaults(shown["Spec"], view.spec)
    if "PreviousSpec" in shown:
        hide_defaults(shown["PreviousSpec"], view.previous_spec)
    return shown


def _create_service(request: Request) -> Response:
    spec = _parse_spec(request.body)
    _check_external_volumes(request, spec, api.ServiceSpec())
    _pin_as_written(request.client, spec.task.container)
    auth = request.headers.get(LOGIN_HEADER, "")
    # Docker's client expects the daemon to generate a name if none is given.
    answer = call_with_name(spec, lambda: request.client.services.create(spec, registry_auth=auth))
    return Response(
        201, {"ID": answer.service.service.id, "Warnings": list(answer.warnings) or None}
    )


def _update_service(request: Request) -> Json:
    key, version = request.path["id"], request.get_int("version")
    current = request.shown_services.find_service(key, version) or request.client.services.get(key)
    rollback = request.query.get("rollback", "")
    if rollback not in ("", "none", "previous"):
        raise ApiError(f"unrecognized rollback option {rollback}")
    message = api.UpdateServiceRequest(
        service_id=current.service.id,
        version=version,
        registry_auth=request.headers.get(LOGIN_HEADER, ""),
    )
    if rollback == "previous":
        message.rollback = True
    else:
        message.spec.CopyFrom(updated_spec(request.body, current.spec))
        _check_external_volumes(request, message.spec, current.spec)
    warnings = _keep_digest_if_unreachable(request.client, message, current.spec)
    if message.spec.replicated == current.spec.replicated:
        # The manager sees no change here, but Docker's clients have read the scaled count.
        warnings += warn_of_ignored_count(message.spec, current.desired_tasks)
    _pin_as_written(request.client, message.spec.task.container)
    warnings += request.client.services.update(message).warnings
    return {"Warnings": warnings or None}


def _check_external_volumes(request: Request, spec: api.ServiceSpec, old: api.ServiceSpec) -> None:
    """Raise ApiError if `docker stack deploy` mounts an external volume that doesn't exist.

    It gives such a mount options without labels. A plain `--mount` has no options.
    """
    if names := list_external_volumes(spec):
        task: Json = request.body.get("TaskTemplate") or {}
        container: Json = task.get("ContainerSpec") or {}
        mounts: list[Json] = container.get("Mounts") or []
        names &= {one.get("Source") for one in mounts if one.get("VolumeOptions") is not None}
    for name in find_missing_volumes(request.client, names, [old]):
        raise ApiError(describe_missing_external(name))


def _keep_digest_if_unreachable(
    client: Client, update: api.UpdateServiceRequest, current: api.ServiceSpec
) -> list[str]:
    """Keep the service's pinned image digest if the update omits it and the registry is down.

    Docker's client sends a tag without a digest in two cases: the user passed `--no-resolve-image`,
    or the client's registry lookup failed. We query the registry to tell these cases apart. Return
    the warnings for the user.
    """
    image = update.spec.task.container.image
    if not needs_digest(image) or not is_pinned_to(current, image):
        return []
    query = api.ImageQuery(reference=image, registry_auth=update.registry_auth)
    (found,) = client.images.resolve([query])
    if found.failure != api.RESOLVE_FAILURE_UNREACHABLE:
        return []
    return fall_back([(update.spec, found)], {update.spec.annotations.name: current})


def _pin_as_written(client: Client, container: api.ContainerSpec) -> None:
    """Add the digest of an image that is stored in the cluster, and keep the name's spelling.

    Managers would turn "app" into "app:latest" when they add the digest. Ansible compares the name
    with the one that it sent, so it would update the service at every run.
    """
    if needs_digest(container.image) and (name := short_name(container.image)) != container.image:
        with suppress(NotFoundError):
            container.image += f"@{client.images.get(name).image.id}"


def updated_spec(body: Json, current: api.ServiceSpec) -> api.ServiceSpec:
    """Build a service's new spec from an update request.

    Fields that Docker's JSON can't express keep their values.
    """
    spec = _parse_spec(body)
    preserve_service_fields(spec, current)
    return spec


def _parse_spec(body: Json) -> api.ServiceSpec:
    spec = service_spec_from_json(body)
    drop_inapplicable_settings(spec)
    spec.explicit_defaults.extend(find_explicit_defaults(body, spec))
    # `docker stack deploy` adds a default network even if the Compose file declares none. Mark it
    # as implicit, so that the stack can still run on nodes without overlay network support.
    stack = stack_of(spec.annotations.labels)
    for joined in spec.task.networks:
        joined.implicit = joined.network_id == f"{stack}_{DEFAULT_NETWORK}"
    return spec


def _remove_service(request: Request) -> None:
    request.client.services.remove(request.path["id"])


ROUTES: tuple[Route, ...] = (
    Route("GET", "/services", list_services),
    Route("POST", "/services/create", _create_service),
    Route("GET", "/services/{id}", _inspect_service),
    Route("POST", "/services/{id}/update", _update_service),
    Route("DELETE", "/services/{id}", _remove_service),
)
