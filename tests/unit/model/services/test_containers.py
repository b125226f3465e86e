"""Container ids, and the state that a container has by its tasks."""

import pytest

from swarm import api
from swarm.model.services.containers import (
    Container,
    container_id_of,
    new_container_spec,
    object_id_of,
)


@pytest.mark.parametrize("object_id", ["0" * 25, "z" * 25, "0a1b2c3d4e5f6g7h8i9jklmno"])
def test_container_id_leads_back_to_its_object(object_id: str) -> None:
    container_id = container_id_of(object_id)
    assert (len(container_id), object_id_of(container_id)) == (64, object_id)
    other = "0" if container_id[0] != "0" else "1"
    assert object_id_of(other + container_id[1:]) == ""


def test_cancelled_restart_does_not_hide_the_exit_code() -> None:
    ran, cancelled = api.TaskView(), api.TaskView()
    ran.task.status.state, ran.task.status.container.exit_code = api.TASK_STATE_FAILED, 3
    cancelled.task.meta.created_at_ns = 1
    cancelled.task.desired_state = cancelled.task.status.state = api.TASK_STATE_SHUTDOWN
    container = Container.of_service(api.ServiceView(spec=new_container_spec()), [ran, cancelled])
    assert (container.state, container.exit_code) == ("exited", 3)


def test_container_runs_until_a_restart_has_stopped_it() -> None:
    old, new = api.TaskView(), api.TaskView()
    old.task.status.state, old.task.desired_state = api.TASK_STATE_RUNNING, api.TASK_STATE_SHUTDOWN
    new.task.status.state = new.task.desired_state = api.TASK_STATE_READY
    new.task.meta.created_at_ns = 1
    view = api.ServiceView(spec=new_container_spec())
    assert Container.of_service(view, [old, new]).task == old
    old.node_down = True
    assert Container.of_service(view, [old, new]).task == new


def test_container_that_will_restart_is_not_stopped() -> None:
    failed = api.TaskView()
    failed.task.status.state = api.TASK_STATE_FAILED
    container = Container(api.Service(), new_container_spec(), failed)
    assert container.stays_stopped
    container.spec.task.restart.condition = api.RESTART_CONDITION_ANY
    assert not container.stays_stopped
    container.spec.replicated.replicas = 0
    assert container.stays_stopped
