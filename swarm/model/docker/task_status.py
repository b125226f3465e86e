"""A task's desired state, ports and error, as Docker shows them."""

from __future__ import annotations

from swarm import api
from swarm.model.docker.enum_names import TASK_STATE
from swarm.model.services.modes import is_job


def desired_state(view: api.TaskView) -> str:
    """Return Docker's name for the desired state, which is "complete" for a job's tasks."""
    task = view.task
    done = (
        task.status.state == api.TASK_STATE_COMPLETE and task.desired_state < api.TASK_STATE_REMOVE
    )
    if is_job(view.spec) and (done or task.desired_state == api.TASK_STATE_RUNNING):
        return TASK_STATE.name_of(api.TASK_STATE_COMPLETE)
    return TASK_STATE.name_of(task.desired_state)


def host_ports(view: api.TaskView) -> list[api.PortConfig]:
    """Return the ports that a running task publishes in host mode."""
    if view.task.status.state != api.TASK_STATE_RUNNING:
        return []
    return [p for p in view.spec.endpoint.ports if p.publish_mode == api.PUBLISH_MODE_HOST]


def error_of(task: api.Task) -> str:
    """Return the task's error, or else the reason why it was evicted from its node."""
    return task.status.err or task.evicted
