"""Each router gets a twin that repeats GET and HEAD, and that is as well protected."""

import pytest
import yaml

from swarm import api
from swarm.model.traefik.repeats import add_repeating_routers
from tests.support.paths import ROOT

ROUTER = "traefik.http.routers.shop"
RULE = {f"{ROUTER}.rule": "Host(`a.example`) || Host(`b.example`)"}


def list_added(labels: dict[str, str], *, has_addon: bool = True) -> dict[str, str]:
    stack = yaml.safe_load((ROOT / "deploy/traefik.yml").read_text())
    own = dict(one.split("=", 1) for one in stack["services"]["traefik"]["deploy"]["labels"])
    specs = [api.ServiceSpec(annotations={"labels": one}) for one in (labels, own)]
    add_repeating_routers(specs if has_addon else specs[:1])
    after = dict(specs[0].annotations.labels)
    assert labels.items() <= after.items()
    return {key: value for key, value in after.items() if key not in labels}


def test_twin_has_all_options_of_its_router() -> None:
    options = {"traefik.http.routers.Shop.Middlewares": "auth, gzip", f"{ROUTER}.tls": "true"}
    assert list_added(RULE | options) == {
        f"{ROUTER}~get.rule": (
            "(Host(`a.example`) || Host(`b.example`)) && (Method(`GET`) || Method(`HEAD`))"
        ),
        f"{ROUTER}~get.priority": "39",
        f"{ROUTER}~get.middlewares": "auth,gzip,traefik-retry-get",
        f"{ROUTER}~get.tls": "true",
    }


def test_twin_ranks_just_above_an_explicit_priority() -> None:
    assert list_added(RULE | {f"{ROUTER}.priority": "7"})[f"{ROUTER}~get.priority"] == "8"


@pytest.mark.parametrize(
    "labels",
    [
        {f"{ROUTER}.tls": "true"},
        {"traefik.tcp.routers.db.rule": "HostSNI(`*`)"},
        RULE | {f"{ROUTER}.priority": "-1"},
        RULE | {f"{ROUTER}.priority": "high"},
        RULE | {f"{ROUTER}.middlewares ": "auth"},
        RULE | {"traefik.enable": "false"},
    ],
)
def test_unclear_or_other_router_gets_no_twin(labels: dict[str, str]) -> None:
    assert list_added(labels) == {}


def test_no_twin_draws_level_with_a_router_that_has_none() -> None:
    def route(name: str, priority: int, *others: str) -> api.ServiceSpec:
        router = f"traefik.http.routers.{name}"
        labels = {f"{router}.rule": "Host(`a.example`)", f"{router}.priority": str(priority)}
        return api.ServiceSpec(annotations={"labels": labels | dict.fromkeys(others, "1")})

    specs = [
        route("fallback", 1, "traefik.http.middlewares.traefik-retry-get.retry.status"),
        route("site", 3),
        route("api", 4),
        route("admin", 5, "traefik.port"),
    ]
    add_repeating_routers(specs)
    keys = [key for spec in specs for key in spec.annotations.labels if "~get.rule" in key]
    assert keys == ["traefik.http.routers.fallback~get.rule"]


def test_unknown_proxy_gets_no_twins() -> None:
    assert list_added(RULE, has_addon=False) == {}
