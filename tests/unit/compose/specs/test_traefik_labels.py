"""Tests for the warning about a service that Traefik reaches by its tasks' addresses."""

import pytest


def list_warnings(files, labels, more=""):
    labels += ", traefik.http.routers.a.rule=Host(`a.org`)"
    text = f"services:\n  web: {{image: a, deploy: {{labels: [{labels}], {more}}}}}\n"
    return [note.text for note in files.stack(text).notes]


@pytest.mark.parametrize(
    ("labels", "provider"),
    [("traefik.enable=true", "swarm"), ("traefik.enable=true, traefik.docker.network=a", "docker")],
)
def test_missing_lbswarm_is_recommended(files, labels, provider):
    [warning] = list_warnings(files, labels)
    assert f"deploy lacks the label traefik.{provider}.lbswarm=true." in warning


@pytest.mark.parametrize(
    ("labels", "more"),
    [
        ("traefik.enable=false", ""),
        ("traefik.enable=true, traefik.swarm.lbswarm=true", ""),
        ("traefik.enable=true, traefik.swarm.LBSwarm=false", ""),
        ("traefik.enable=true, traefik.http.services.a.loadBalancer.sticky.cookie=true", ""),
        ("traefik.enable=true", "endpoint_mode: dnsrr"),
    ],
)
def test_deliberate_choice_gets_no_warning(files, labels, more):
    assert list_warnings(files, labels, more) == []
