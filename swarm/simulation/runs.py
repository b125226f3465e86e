"""Single runs as users ask for them (`run --rm`): gone once their task has ended for good."""

from __future__ import annotations

import random
from collections.abc import Iterable

from swarm import api
from swarm.model.modes import is_job
from swarm.simulation.containers import JOB_IMAGE

_SECOND_NS = 1_000_000_000


def draw_run(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Occasionally turn the spec into a one-off service, as created by `run --rm`."""
    if rng.random() >= 0.12 or is_job(spec):
        return
    spec.replicated.replicas = 1
    spec.task.restart.condition = api.RESTART_CONDITION_NONE
    spec.remove_after_ns = rng.choice((0, _SECOND_NS // 2, 3 * _SECOND_NS))
    if rng.random() < 0.8:
        spec.task.container.image = JOB_IMAGE
        spec.task.container.ClearField("health_check")


def should_expire(spec: api.ServiceSpec) -> bool:
    """Return True if the service should have removed itself by the end of the simulation."""
    return spec.HasField("remove_after_ns") and (
        spec.task.container.image == JOB_IMAGE or not spec.replicated.replicas
    )


def start_first_failed(
    service: api.Service, spec: api.ServiceSpec, tasks: Iterable[api.Task]
) -> bool:
    """Return True if the service's newest task failed and won't be restarted.

    After a start-first update, this leaves the old task running.
    """
    newest = [*tasks][-1:]
    return spec.task.restart.condition == api.RESTART_CONDITION_NONE and any(
        task.revision == service.task_revision
        and task.status.state in (api.TASK_STATE_FAILED, api.TASK_STATE_REJECTED)
        for task in newest
    )
