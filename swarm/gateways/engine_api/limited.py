"""The routes of the limited sockets, which hide passwords and can't control the cluster."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial

from google.protobuf.json_format import MessageToDict

from swarm import api
from swarm.client import AmbiguousError, NotFoundError
from swarm.client.operations.filters import matcher
from swarm.gateways.engine_api.logs import stream_events
from swarm.gateways.engine_api.protocol import Handler, Request, Response, Route
from swarm.gateways.engine_api.recent import use_recent_lists
from swarm.gateways.engine_api.services import list_services
from swarm.gateways.engine_api.tasks import list_tasks
from swarm.model.docker import certificate_configs, codec
from swarm.model.docker.access import Access
from swarm.model.docker.certificate_configs import is_certificate_config
from swarm.model.docker.json_values import ApiError, ForbiddenError, Json
from swarm.model.docker.public_fields import FIELDS_BY_PATH, select_events, select_fields
from swarm.model.docker.secrets_configs import config_to_json

# Configs are created one at a time, so that parallel requests can't exceed their limit.
_creating = threading.Lock()
# The filter "name" of these routes is a regular expression.
_PATHS_WITH_PATTERNS = ("/containers/json", "/networks")
# These limits allow a filter such as "^/?(web|db)_.*", and keep a match within milliseconds.
_OPERATORS_MAX, _ALTERNATIVES_MAX, _PATTERN_LENGTH_MAX = 3, 8, 200
_PROXY_HANDLER_BY_PATH: dict[str, Handler] = {
    "/services": partial(list_services, is_for_proxy=True),
    "/tasks": partial(list_tasks, is_for_proxy=True),
}


def limit_routes(routes: Sequence[Route], access: Access) -> list[Route]:
    """Turn the routes of the full socket into those of a socket with the given access."""
    if access is Access.FULL:
        return list(routes)
    readable = [r for r in routes if r.method == "GET" and r.path in FIELDS_BY_PATH]
    handler_by_path = use_recent_lists({one.path: _hide_fields(one, access) for one in readable})
    return [
        *(Route("GET", path, handler) for path, handler in handler_by_path.items()),
        Route("GET", "/events", partial(stream_events, select=select_events)),
        *(r for r in routes if access is Access.LOGS and r.path.endswith("/logs")),
        *(_CERTIFICATE_ROUTES if access is Access.CERTIFICATES else ()),
    ]


def _hide_fields(route: Route, access: Access) -> Handler:
    fields = FIELDS_BY_PATH[route.path]
    for_proxy = _PROXY_HANDLER_BY_PATH if access is Access.READ else {}
    handler = for_proxy.get(route.path, route.handler)

    def handle(request: Request) -> object:
        if route.path in _PATHS_WITH_PATTERNS:
            _check_patterns(request.filters.get("name", ()))
        return select_fields(handler(request), fields)

    return handle


def _check_patterns(patterns: Iterable[str]) -> None:
    """Raise ApiError if these regular expressions together could take long to match.

    Python needs years for some short patterns, and no other request is served in that time.
    """
    text = "|".join(patterns)
    if (
        len(text) > _PATTERN_LENGTH_MAX
        or sum(map(text.count, "*+?{(")) > _OPERATORS_MAX
        or text.count("|") >= _ALTERNATIVES_MAX
        or re.search(r"\)[*+{]", text)
    ):
        raise ApiError(
            "The name filter is too complex for this restricted Docker socket. Use at most "
            f"{_PATTERN_LENGTH_MAX} characters, {_ALTERNATIVES_MAX} alternatives and "
            f"{_OPERATORS_MAX} of the operators *+?{{(. Don't repeat a group, as in (ab)+."
        )


def _list_domains(request: Request) -> list[Json]:
    """Return all domains, with their passwords' hashes. Docker has no such route."""
    to_json = partial(
        MessageToDict, always_print_fields_with_no_presence=True, preserving_proto_field_name=True
    )
    entries = map(to_json, request.client.services.list_domains())
    return [entry.pop("domain") | entry for entry in entries]


def _list_configs(request: Request) -> list[Json]:
    passes = matcher(request.client, "config", request.filters)
    configs = filter(passes, request.client.configs.list_certificates())
    return [config_to_json(config) for config in configs if is_certificate_config(config.spec)]


def _find_config(request: Request) -> api.Config:
    """Return the certificate config that the path names. Report any other config as missing."""
    with suppress(NotFoundError, AmbiguousError):
        config = request.client.configs.get(request.path["id"])
        if is_certificate_config(config.spec):
            return config
    raise NotFoundError(f"config {request.path['id']} not found")


def _inspect_config(request: Request) -> Json:
    return config_to_json(_find_config(request))


def _refuse_in_test_restore(request: Request) -> None:
    """Keep the certificate service from taking its lease, without which it orders nothing."""
    if request.client.cluster.get().cluster.is_test_restore:
        raise ForbiddenError("This cluster is a test restore, so it orders no certificates.")


def _create_config(request: Request) -> Response:
    _refuse_in_test_restore(request)
    configs, spec = request.client.configs, codec.from_json(api.ConfigSpec, request.body)
    with _creating:
        count = sum(is_certificate_config(config.spec) for config in configs.list_certificates())
        certificate_configs.check_create(spec, count)
        return Response(201, {"ID": configs.create(spec).id})


def _update_config(request: Request) -> None:
    _refuse_in_test_restore(request)
    config, spec = _find_config(request), codec.from_json(api.ConfigSpec, request.body)
    certificate_configs.check_update(spec)
    request.client.configs.update(config.id, request.get_int("version"), spec)


def _remove_config(request: Request) -> Response:
    request.client.configs.remove(_find_config(request).id)
    return Response(204)


_CERTIFICATE_ROUTES = (
    Route("GET", "/domains", _list_domains),
    Route("GET", "/configs", _list_configs),
    Route("POST", "/configs/create", _create_config),
    Route("GET", "/configs/{id}", _inspect_config),
    Route("POST", "/configs/{id}/update", _update_config),
    Route("DELETE", "/configs/{id}", _remove_config),
)
