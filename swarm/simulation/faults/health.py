"""Containers that keep running while their health changes, as those of `compose up` do."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from swarm import api
from swarm.manager.core.store import Store
from swarm.simulation.trace import short_id
from swarm.simulation.world import control
from swarm.simulation.world.containers import Container, Containers

if TYPE_CHECKING:
    from swarm.simulation.world.cluster import Cluster


def add_advisory_check(spec: api.ServiceSpec) -> None:
    spec.task.container.health_check.test[:] = ("CMD", "true")
    spec.task.container.health_is_advisory = True


def change_health(cluster: Cluster, rng: random.Random) -> control.Steps:
    """Make a container with advisory health fail its check, or pass it again."""
    yield 0.0
    candidates = [
        (machine.containers, task_id)
        for machine in cluster.machines.values()
        for task_id, container in _find_advisory(machine.containers).items()
        # Wait for the first health report, so that the agent gets all reports in their order.
        if container.first_check_at < cluster.loop.now
    ]
    if not candidates:
        return False
    containers, task_id = rng.choice(candidates)
    cluster.note(containers.name, "changes the health of", short_id(task_id))
    containers.toggle_health(task_id)
    return True


def health_problem(containers: Containers, store: Store) -> str | None:
    """Report a running container whose advisory health differs from the stored one."""
    for task_id, container in _find_advisory(containers).items():
        task, actual = store.task(task_id), container.health.status.value
        if task is not None and (stored := task.status.container.health) != actual:
            return f"task {short_id(task_id)} is {actual}, but the store has {stored!r}"
    return None


def _find_advisory(containers: Containers) -> dict[str, Container]:
    return {
        task_id: container
        for task_id, container in containers.by_task.items()
        if containers.is_running(task_id)
        and container.run.container.health_is_advisory
        and container.run.container.HasField("health_check")
    }
