"""Tests that Docker's clients get a service's spec back as they sent it."""

from __future__ import annotations

from typing import Any

import pytest

from swarm import api
from swarm.model.docker.preserve_fields import preserve_service_fields
from swarm.model.docker.service import service_spec_from_json, service_spec_to_json
from swarm.model.docker.service_defaults import find_explicit_defaults, hide_defaults
from swarm.model.services.defaults import with_defaults

FIVE_SECONDS = 5_000_000_000
UPDATE = {"Parallelism": 1, "FailureAction": "pause", "MaxFailureRatio": 0, "Order": "stop-first"}
RESTART = {"Condition": "any", "MaxAttempts": 0}


def store(sent: dict[str, Any], current: api.ServiceSpec | None = None) -> api.ServiceSpec:
    spec = service_spec_from_json(sent)
    if current is not None:
        preserve_service_fields(spec, current)
    spec.explicit_defaults.extend(find_explicit_defaults(sent, spec))
    return with_defaults(spec)


def show(spec: api.ServiceSpec) -> dict[str, Any]:
    shown = service_spec_to_json(spec)
    hide_defaults(shown, spec)
    return shown


@pytest.mark.parametrize(
    ("update", "restart"),
    [
        (None, None),
        (UPDATE, RESTART),
        (UPDATE | {"Monitor": FIVE_SECONDS}, RESTART | {"Delay": FIVE_SECONDS, "Window": 0}),
        (UPDATE | {"Parallelism": 0}, RESTART | {"MaxAttempts": 3, "Delay": 0}),
    ],
)
def test_spec_is_shown_as_it_was_sent(update: object, restart: object) -> None:
    stored = store({"UpdateConfig": update, "TaskTemplate": {"RestartPolicy": restart}})
    shown = show(stored)
    assert shown.get("UpdateConfig") == update
    assert shown["TaskTemplate"].get("RestartPolicy") == restart
    assert "RollbackConfig" not in shown
    assert "StopGracePeriod" not in shown["TaskTemplate"]["ContainerSpec"]
    assert store(shown) == stored


@pytest.mark.parametrize(
    "update", [None, {"parallelism": 2}, {"parallelism": 1, "order": api.UPDATE_ORDER_STOP_FIRST}]
)
def test_client_neither_adds_nor_drops_the_order_of_a_site(update: dict[str, Any] | None) -> None:
    site = api.ServiceSpec(domains=[{"name": "example.com", "port": 80}], update=update)
    stored = with_defaults(site)
    assert store(show(stored), stored).update == stored.update
    assert show(stored).keys() & {"UpdateConfig", "RollbackConfig"} == (
        {"UpdateConfig"} if update else set()
    )


def test_job_without_update_config_is_shown() -> None:
    assert "UpdateConfig" not in show(store({"Mode": {"ReplicatedJob": {}}}))


@pytest.mark.parametrize("sent", [{}, {"Domains": {}}, {"Domains": {"b.org": {"Port": 1}}}])
def test_client_neither_sees_passwords_nor_changes_domains(sent: dict[str, Any]) -> None:
    domain = api.Domain(name="a.org", port=80, passwords={"ann": "hash"}, allow=["10.0.0.0/8"])
    stored = with_defaults(api.ServiceSpec(domains=[domain]))
    shown = show(stored)
    assert shown["Domains"] == {"a.org": {"Port": 80, "Users": ["ann"], "Allow": ["10.0.0.0/8"]}}
    assert list(store(shown | sent, stored).domains) == [domain]
