"""Volumes as users ask for them in the simulator."""

from __future__ import annotations

import random

from swarm import api
from swarm.manager.core.scheduler.volumes import volumes_in_use
from swarm.manager.core.store import View
from swarm.model.modes import is_job

# Few names, so that services meet the volumes of others. An anonymous one belongs to its slot.
VOLUME_NAMES = ("data", "shared", "own-{{.Task.Slot}}", "")


def draw_volume(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Let some services mount a volume, and nothing that keeps them off the node that has it."""
    if is_job(spec) or rng.random() >= 0.3:
        return
    spec.task.container.mounts.add(
        type=api.MOUNT_TYPE_VOLUME, source=rng.choice(VOLUME_NAMES), target="/data"
    )
    fit_on_one_node(spec)


def draw_abandoned(rng: random.Random) -> tuple[str, bool]:
    """Return a volume that a user gives up, and whether to use it again instead."""
    return rng.choice(("data", "shared", "own-1")), rng.random() < 0.3


def volumes_on(view: View, node_id: str) -> list[str]:
    """Return the volumes that tasks wait for if the node can't run them."""
    node = view.node(node_id)
    return sorted(volumes_in_use(node)) if node is not None else []


def fit_on_one_node(spec: api.ServiceSpec) -> None:
    """Take away what could keep an update of a service with a volume off the node that has it."""
    if spec.task.container.mounts:
        spec.task.resources.Clear()
        spec.task.placement.max_replicas_per_node = 0
