"""Tests that commands take the names that Docker Compose gives to replicas."""

from typing import Any
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.cli.container.exec import container_task
from swarm.cli.container.logs import _resolve_compose_name
from swarm.client import NotFoundError
from swarm.client.operations.container_lookup import get_container
from swarm.model.services.containers import container_id_of, default_hostname_of
from swarm.model.stacks.stacks import COMPOSE_LABEL, STACK_LABEL


def client_with_replicas() -> Any:
    """Return a client with two replicas of shop's `my-web`. The second has been restarted."""
    labels = {STACK_LABEL: "shop", COMPOSE_LABEL: "true"}
    annotations = api.Annotations(name="shop_my-web", labels=labels)
    spec = api.ServiceSpec(annotations=annotations, replicated={"replicas": 2})
    running, failed = api.TASK_STATE_RUNNING, api.TASK_STATE_FAILED
    views: list[api.TaskView] = []
    for number, (slot, state) in enumerate([(2, failed), (2, running), (1, running)]):
        task = api.Task(id=f"task{number}", slot=slot, desired_state=running, running_at_ns=1)
        task.status.state, task.meta.created_at_ns = state, number
        views.append(api.TaskView(task=task, spec=spec))
    client = Mock()
    client.services.get.side_effect = client.tasks.get.side_effect = NotFoundError("not found")
    client.services.list.return_value = [api.ServiceView(service={"id": "web"}, spec=spec)]
    client.tasks.list.return_value = views
    return client


@pytest.mark.parametrize(
    ("name", "task_id"), [("shop-my-web-1", "task2"), ("shop-my-web-2", "task1")]
)
def test_numbered_name_finds_the_newest_task_of_a_replica(name: str, task_id: str) -> None:
    client = client_with_replicas()
    assert container_task(client, name).id == task_id
    assert _resolve_compose_name(client, name) == task_id
    assert get_container(client, name).id == container_id_of(task_id)


@pytest.mark.parametrize("name", ["shop-my-web-3", "shop-my-web-01", "shop-my-web", "shop-web-1"])
def test_similar_name_finds_no_container(name: str) -> None:
    for find in (_resolve_compose_name, get_container):
        with pytest.raises(NotFoundError, match=f"such container: {name}"):
            find(client_with_replicas(), name)


@pytest.mark.parametrize("newest_has_failed", [False, True])
def test_hostname_finds_the_running_task_of_a_replica(newest_has_failed: bool) -> None:
    client = client_with_replicas()
    failed, running, _ = client.tasks.list.return_value
    failed.task.meta.created_at_ns = 9 if newest_has_failed else 0
    hostname = default_hostname_of(failed.task, failed.spec)
    assert get_container(client, hostname).id == container_id_of(running.task.id)
