"""An update of a service that the client has just read needs no second read."""

from types import SimpleNamespace

import pytest

from swarm import api
from swarm.gateways.engine_api import services
from swarm.gateways.engine_api.protocol import Request
from swarm.gateways.engine_api.shown_services import ShownServices

_HANDLER_BY_PATH = {one.path: one.handler for one in services.ROUTES if one.method != "DELETE"}


def make_view(key: str, version: int, domain: str = "", size: int = 0) -> api.ServiceView:
    spec = api.ServiceSpec(annotations={"name": key, "labels": {"x": "x" * size}})
    spec.domains.add(name=domain)
    return api.ServiceView(service={"id": key, "meta": {"version": version}}, spec=spec)


@pytest.mark.parametrize(
    ("version", "kept_domain"), [(7, "shown.example"), (8, "newer.example"), (0, "newer.example")]
)
def test_update_builds_on_the_version_that_it_names(version, kept_domain):
    sent: list[api.UpdateServiceRequest] = []
    calls = SimpleNamespace(
        list=lambda: [make_view("web", 7, "shown.example")],
        get=lambda _: make_view("web", 8, "newer.example"),
        update=lambda request: sent.append(request) or api.UpdateServiceResponse(),
    )
    client, shown = SimpleNamespace(services=calls, short_specs=False), ShownServices()
    (listed,) = _HANDLER_BY_PATH["/services"](Request(client, {}, {}, {}, {}, shown_services=shown))
    query = {"version": str(version)}
    update = Request(client, {"id": "web"}, query, {}, listed["Spec"], shown_services=shown)
    _HANDLER_BY_PATH["/services/{id}/update"](update)
    # Docker's JSON has no domains, so they come from the service that the gateway has used.
    assert [(one.version, one.spec.domains[0].name) for one in sent] == [(version, kept_domain)]


def test_oldest_services_are_forgotten_first():
    shown = ShownServices()
    for key in "abcaaade":
        shown.record_service(make_view(key, 1, size=1_000_000))
    assert [key for key in "abcde" if shown.find_service(key, 1)] == list("acde")
