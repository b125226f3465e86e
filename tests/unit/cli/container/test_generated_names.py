"""A container or service without a name gets one that is free."""

import random
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.cli.container import run
from swarm.client import Client, SwarmError
from swarm.client.operations import names
from swarm.gateways.engine_api import services
from swarm.gateways.engine_api.containers import lifecycle

COUNT = 15  # This is more than a name and one digit allow.


@pytest.fixture(autouse=True)
def one_pair_of_words(monkeypatch) -> None:
    monkeypatch.setattr(names, "random_name", lambda: "brave-hopper")
    monkeypatch.setattr(names, "random", random.Random(1))


def list_names(manager) -> list[str]:
    return [service.name for service in manager.cluster.services.values()]


def test_run_finds_a_name_when_all_words_are_taken(swarmctl, manager, monkeypatch) -> None:
    monkeypatch.setattr(run, "await_start", lambda *_: None)
    assert [swarmctl("run", "-d", "box").code for _ in range(COUNT)] == [0] * COUNT
    assert list_names(manager)[0] == "brave-hopper"
    assert len(set(list_names(manager))) == COUNT
    assert "already exists" in swarmctl("run", "-d", "--name", "brave-hopper", "box").err


def test_service_without_a_name_gets_a_free_one(swarmctl, manager) -> None:
    for _ in range(COUNT):
        assert swarmctl("service", "create", "-d", "--no-resolve-image", "box").code == 0
    assert len(set(list_names(manager))) == COUNT


@pytest.mark.parametrize(
    ("create", "body"),
    [
        (lifecycle._create_container, {"Image": "swarm/demo"}),
        (services._create_service, {"TaskTemplate": {"ContainerSpec": {"Image": "swarm/demo"}}}),
    ],
)
def test_dockers_api_finds_a_free_name(manager, monkeypatch, create, body) -> None:
    monkeypatch.setattr(lifecycle, "find_image", lambda *_: None)
    with Client.from_env({"SWARM_HOST": manager.host}) as client:
        for _ in range(COUNT):
            create(Mock(client=client, body=body, query={}, headers={}))
    assert len(set(list_names(manager))) == COUNT


def test_other_error_is_not_retried() -> None:
    create = Mock(side_effect=SwarmError("The port is taken."))
    with pytest.raises(SwarmError, match="port"):
        names.call_with_name(api.ServiceSpec(), create)
    assert create.call_count == 1
