"""Decide if a task must wait for a container outside the cluster that writes to its data."""

from __future__ import annotations

from swarm import api
from swarm.model.services.settings import MULTI_WRITER, SHARED_VOLUMES
from swarm.model.volumes import describe_volume
from swarm.worker.core import events


def exclusive_data(status: api.TaskStatus, spec: api.ServiceSpec | None) -> list[str]:
    """Return the volumes and folders that a prepared task writes to, and doesn't want to share."""
    if not status.data or spec is None or MULTI_WRITER.value_in(spec):
        return []
    shared = SHARED_VOLUMES.value_in(spec)
    return [name for name in status.data if name not in shared]


def why_waiting(found: events.OutsideWritersFound) -> str:
    """Return why the task can't start yet, or an empty string."""
    for name, container in found.container_by_volume.items():
        return (
            f"container {container} writes to {describe_volume(name)}, and is not part of the "
            f"cluster. Stop it, or add the label {MULTI_WRITER.label}=true if both can share files"
        )
    return found.error
