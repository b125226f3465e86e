"""One table holds the filters of every noun. The tests of swarmctl try each noun's rows."""

import pytest

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.filters import FILTERS, matcher
from swarm.model.services.containers import Container, new_container_spec


def passes(noun: str, item: object, **filters: list[str]) -> bool:
    return matcher(Client([]), noun, filters)(item)


@pytest.mark.parametrize("noun", FILTERS)
def test_unknown_key_is_rejected_with_the_known_ones(noun: str) -> None:
    with pytest.raises(
        SwarmError, match=f"invalid filter 'mood': choose from {min(FILTERS[noun])}"
    ):
        passes(noun, None, mood=["good"])


def test_one_value_must_match_but_every_label() -> None:
    volume = api.Volume(name="data", driver="local", labels={"team": "shop", "tier": "db"})
    assert passes("volume", volume, name=["logs", "^dat"], label=["team=shop", "tier"], node=[])
    assert not passes("volume", volume, name=["data"], driver=["nfs"])
    assert not passes("volume", volume, label=["team=shop", "tier=web"])


def test_ports_match_by_range_and_protocol() -> None:
    service = api.Service(ports=[api.PortConfig(target_port=80, published_port=8080)])
    running = api.TaskView(task=api.Task(status={"state": api.TASK_STATE_RUNNING}))
    container = Container(service, new_container_spec(), running)
    assert passes("container", container, publish=["8000-9000"], expose=["80/tcp"])
    assert not passes("container", container, expose=["80/udp", "81"])
    with pytest.raises(SwarmError, match=r"Invalid expose filter: 'x'\. It must be a whole number"):
        passes("container", container, expose=["x"])


def test_stack_label_skips_the_datasets_external_volumes() -> None:
    owner, label = api.DatasetOwner(name="shop", is_stack=True), ["com.docker.stack.namespace=shop"]
    volumes = [api.Volume(name=name, owner=owner) for name in ("shop_copy", "external")]
    assert [passes("volume", one, label=label) for one in volumes] == [True, False]
