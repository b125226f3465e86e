"""Tests of what the limited sockets' lists show of a large spec."""

from swarm.manager.api.calls.short_specs import shorten_spec
from tests.support.cores.stacks_with_users import spec_of


def test_large_spec_keeps_what_a_proxy_needs() -> None:
    spec = spec_of("shop_web", "annotations {labels {key: 'traefik.enable' value: 'true'}}")
    spec.task.container.env.append("A=1")
    assert shorten_spec(spec, 2000) == spec
    spec.task.container.env.append("B=" + "x" * 2000)
    short = shorten_spec(spec, 2000)
    assert not short.task.container.env
    assert (short.annotations, short.replicated) == (spec.annotations, spec.replicated)
    assert short.task.networks == spec.task.networks


def test_route_loses_all_its_labels_or_none() -> None:
    spec = spec_of("shop_web")
    labels = {"traefik.enable": "true", "Traefik.users": "x" * 2000, "prometheus-job": "web"}
    spec.annotations.labels.update(labels)
    assert shorten_spec(spec, 2000).annotations.labels == {"prometheus-job": "web"}


def test_spec_with_many_tiny_entries_is_shortened() -> None:
    spec = spec_of("shop_web", "task {placement {platforms {}}}" * 100)
    assert not shorten_spec(spec, 2000).task.placement.platforms
