"""A shorthand for building the input of runtime drivers in tests."""

from typing import Any

from swarm import api
from swarm.worker.runtime.port import TaskRun


def make_run(task_id: str, name: str, image: str, **fields: Any) -> TaskRun:
    """Return a TaskRun from keyword arguments for both TaskRun and its ContainerSpec."""
    own = {key: fields.pop(key) for key in TaskRun.__dataclass_fields__ if key in fields}
    return TaskRun(task_id, name, api.ContainerSpec(image=image, **fields), **own)
