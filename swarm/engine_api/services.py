"""/services"""

from __future__ import annotations

from swarm import api
from swarm.cli.client.client import Client, new_request_id
from swarm.cli.output.names import random_name
from swarm.cli.service.list import FILTERS, matches_filters
from swarm.engine_api.asked import Request, Response, Route
from swarm.engine_api.networks import has_networks, without_networks
from swarm.model.docker.json_values import ApiError, Json
from swarm.model.docker.service import service_spec_from_json, service_to_json
from swarm.model.docker.unsaid import preserve_service_fields

_LOGIN = "X-Registry-Auth"


def _list_services(asked: Request) -> list[Json]:
    filters, with_status = asked.get_filters(FILTERS), asked.get_bool("status")
    request = api.ListServicesRequest()
    services = asked.client.ask(lambda stubs: stubs.control.ListServices, request).services
    return [
        service_to_json(view, with_status=with_status)
        for view in services
        if matches_filters(view, filters)
    ]


def get_service(client: Client, reference: str) -> api.ServiceView:
    """Raises CliError."""
    request = api.GetServiceRequest(reference=reference)
    return client.ask(lambda stubs: stubs.control.GetService, request).service


def _inspect_service(asked: Request) -> Json:
    return service_to_json(get_service(asked.client, asked.path["id"]))


def _create_service(asked: Request) -> Response:
    spec = _parse_spec(asked.body)
    # Docker's client leaves it to the daemon to think of one.
    spec.annotations.name = spec.annotations.name or random_name()
    request = api.CreateServiceRequest(
        request_id=new_request_id(),
        spec=spec,
        registry_auth=asked.headers.get(_LOGIN, ""),
    )
    answer = asked.client.ask(lambda stubs: stubs.control.CreateService, request)
    return Response(
        201, {"ID": answer.service.service.id, "Warnings": list(answer.warnings) or None}
    )


def _update_service(asked: Request) -> Json:
    current = get_service(asked.client, asked.path["id"])
    rollback = asked.query.get("rollback", "")
    if rollback not in ("", "none", "previous"):
        raise ApiError(f"unrecognized rollback option {rollback}")
    request = api.UpdateServiceRequest(
        request_id=new_request_id(),
        service_id=current.service.id,
        version=asked.get_int("version"),
        registry_auth=asked.headers.get(_LOGIN, ""),
    )
    if rollback == "previous":
        request.rollback = True
    else:
        request.spec.CopyFrom(updated_spec(asked.body, current.spec))
    answer = asked.client.ask(lambda stubs: stubs.control.UpdateService, request)
    return {"Warnings": list(answer.warnings) or None}


def updated_spec(body: Json, current: api.ServiceSpec) -> api.ServiceSpec:
    """What a client makes of `current`: it names networks anew, or says nothing of them.

    Raises ApiError.
    """
    spec = _parse_spec(body)
    preserve_service_fields(spec, current)
    if not has_networks(body):
        spec.aliases.extend(current.aliases)
    return spec


def _parse_spec(body: Json) -> api.ServiceSpec:
    """Raises ApiError."""
    body, aliases = without_networks(body)
    spec = service_spec_from_json(body)
    spec.aliases.extend(aliases)
    return spec


def _remove_service(asked: Request) -> None:
    request = api.RemoveServiceRequest(request_id=new_request_id(), reference=asked.path["id"])
    asked.client.ask(lambda stubs: stubs.control.RemoveService, request)


ROUTES: tuple[Route, ...] = (
    Route("GET", "/services", _list_services),
    Route("POST", "/services/create", _create_service),
    Route("GET", "/services/{id}", _inspect_service),
    Route("POST", "/services/{id}/update", _update_service),
    Route("DELETE", "/services/{id}", _remove_service),
)
