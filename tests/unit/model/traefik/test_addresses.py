"""The dashboard reads a site's address from Traefik's labels, and its certificate from a config."""

import pytest

from swarm import api
from swarm.gateways.certificates.orders import Progress
from swarm.gateways.certificates.store import _describe
from swarm.model.traefik.addresses import describe_certificate, find_urls


@pytest.mark.parametrize(
    ("routers", "urls"),
    [
        ({"a.rule": "Host(`Shop.example`)", "a.tls": "true"}, ["https://shop.example"]),
        ({"a.rule": "Host(`a.x`) || Host(`b.x`)", "a.tls": "false"}, ["http://a.x", "http://b.x"]),
        (
            {"a.rule": "Host(`a.x`) && PathPrefix(`/api/`) || Host(`b.x`)"},
            ["http://a.x/api", "http://b.x"],
        ),
        ({"a.rule": "Host(`a.x`) && !(Path(`/p`)) && !Host(`b.x`)"}, ["http://a.x"]),
        ({"a.rule": "Host(`a.x`)", "a.entryPoints": "https"}, ["https://a.x"]),
        (
            {"a.rule": "Host(`a.x`)", "a.tls.certResolver": "le", "b.rule": "Host(`a.x`)"},
            ["https://a.x"],
        ),
        ({"a.rule": "HostRegexp(`.+`)", "b.rule": "Host(`bank.x@evil.x`)"}, []),
    ],
)
def test_routers_give_each_address_once(routers, urls):
    labels = {f"traefik.http.routers.{key}": value for key, value in routers.items()}
    assert find_urls(labels | {"traefik.enable": "true"}) == urls
    assert find_urls(labels) == []


@pytest.mark.parametrize(
    ("fields", "valid_until", "remark"),
    [
        ({"valid_until": 2_000_000_000}, 2_000_000_000_000, ""),
        ({"attempts": 1}, 0, "Ordering a certificate."),
        ({"valid_until": 5, "error": "No DNS."}, 5000, "No DNS. Attempt 1 follows at"),
    ],
)
def test_status_of_the_certificate_service_is_understood(fields, valid_until, remark):
    labels = {"swarm.certificate": "a.x", "status": _describe(Progress("a.x", "", **fields))}
    found = describe_certificate(api.Annotations(labels=labels))
    assert (found["domain"], found["validUntil"]) == ("a.x", valid_until)
    assert found["remark"].partition(" 1970")[0] == remark
