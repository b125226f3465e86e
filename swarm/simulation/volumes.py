"""Volumes as users ask for them in the simulator."""

from __future__ import annotations

import random

from swarm import api
from swarm.manager.core.scheduler.volumes import volumes_in_use
from swarm.manager.core.store import View
from swarm.model.modes import is_job

# There are few names, so that services often share a volume. The empty name is an anonymous volume.
VOLUME_NAMES = ("data", "shared", "own-{{.Task.Slot}}", "")


def draw_volume(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Sometimes add a volume mount to the spec."""
    if is_job(spec) or rng.random() >= 0.3:
        return
    spec.task.container.mounts.add(
        type=api.MOUNT_TYPE_VOLUME, source=rng.choice(VOLUME_NAMES), target="/data"
    )
    fit_on_one_node(spec)


def draw_abandoned(rng: random.Random) -> tuple[str, bool]:
    """Return a random volume to abandon, and whether to undo its abandonment instead."""
    return rng.choice(("data", "shared", "own-1")), rng.random() < 0.3


def volumes_on(view: View, node_id: str) -> list[str]:
    """Return the names of the volumes that tie tasks to this node."""
    node = view.node(node_id)
    return sorted(volumes_in_use(node)) if node is not None else []


def fit_on_one_node(spec: api.ServiceSpec) -> None:
    """If the service has a volume, drop limits that could keep its tasks off the volume's node."""
    if spec.task.container.mounts:
        spec.task.resources.Clear()
        spec.task.placement.max_replicas_per_node = 0
