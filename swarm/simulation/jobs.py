"""Jobs as users ask for them, and how they must end."""

from __future__ import annotations

import random

from swarm import api
from swarm.manager.core.orchestrator.jobs import is_complete
from swarm.manager.core.store import SlotKey, View, is_desired_running, slot_key
from swarm.simulation.containers import JOB_IMAGE

_COMPLETIONS_MAX = 6


def draw_job(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Turn the spec into a random replicated or global job."""
    spec.task.container.image = JOB_IMAGE
    spec.task.restart.condition = api.RESTART_CONDITION_ON_FAILURE
    spec.task.container.ClearField("health_check")
    spec.ClearField("endpoint")
    if rng.random() < 0.2:
        spec.global_job.SetInParent()
        return
    spec.replicated_job.total_completions = rng.randint(1, _COMPLETIONS_MAX)
    spec.replicated_job.max_concurrent = rng.randint(1, 3)


def change_job(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Randomly resize a job, or leave it unchanged so that it simply runs again."""
    if spec.HasField("replicated_job") and rng.random() < 0.7:
        spec.replicated_job.total_completions = rng.randint(0, _COMPLETIONS_MAX)
        spec.replicated_job.max_concurrent = rng.randint(1, 3)


def open_nodes(view: View) -> list[str]:
    """Return the IDs of the nodes whose availability is active."""
    return [n.id for n in view.nodes() if n.spec.availability == api.NODE_AVAILABILITY_ACTIVE]


def job_problem(service: api.Service, spec: api.ServiceSpec, view: View) -> str | None:
    """Return the reason why the job is not finished, or None if it is."""
    tasks = list(view.tasks_of_service(service.id))
    if any(is_desired_running(task) for task in tasks):
        return "still has something to run"
    slots: dict[SlotKey, list[api.Task]] = {}
    for task in tasks:
        slots.setdefault(slot_key(task), []).append(task)
    complete = sum(
        is_complete(service, mine)
        for slot, mine in slots.items()
        if slot.slot <= spec.replicated_job.total_completions
        and (slot.slot or slot.node_id in open_nodes(view))
    )
    expected = spec.replicated_job.total_completions
    if spec.HasField("global_job"):
        expected = len(open_nodes(view))
    if complete != expected:
        return f"is complete in {complete} of {expected} slots"
    return None
