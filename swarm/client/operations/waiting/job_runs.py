"""Wait for a run of a scheduled job."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import closing

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.waiting.convergence import quote_log
from swarm.client.operations.waiting.deployment_monitor import JOB_FAILURES_MAX, DeploymentError
from swarm.client.operations.waiting.progress import ServiceProgress, progress_of
from swarm.client.operations.waiting.service_states import ServiceState, follow_states, read_states
from swarm.model.services.schedules import describe_run, has_times, is_scheduled
from swarm.model.services.tasks import has_failed


def wait_for_run(
    client: Client,
    started: api.Service,
    *,
    timeout_s: float | None = None,
    on_progress: Callable[[ServiceProgress], object] = lambda _: None,
) -> str:
    """Wait until the run that `services.run` has started succeeds, and describe its result.

    Raise SwarmError if the run fails, keeps failing or is stopped, or after `timeout_s`. The error
    ends with the failed task's log, and doesn't stop the run.
    """
    deadline = time.monotonic() + (math.inf if timeout_s is None else timeout_s)
    name, number = started.name, started.run.number
    changes = follow_states(client, [started.id], lambda: deadline - time.monotonic())
    with closing(changes), quote_log(client):
        while states := next(changes):
            (state,) = states
            service = state.view.service
            run = _find_run(service, number)
            if run == service.run:
                on_progress(progress_of(state.criteria, state.tasks).view._replace(schedule=""))
            if run.state == api.RUN_STATE_SUCCEEDED:
                return describe_run(service, run)
            if run.state != api.RUN_STATE_RUNNING:
                # The tasks were read before the run ended, so they may lack its failure.
                (state,) = read_states(client, [state.view])
            _check_run(state, run)
            if time.monotonic() >= deadline:
                raise SwarmError(
                    f"Run {number} of {name} hasn't ended within {timeout_s:g} s, and continues. "
                    f"See `swarmctl explain service {name}`, or raise --wait-timeout."
                )
    raise NotFoundError(f"Service {name} was removed.")


def _find_run(service: api.Service, number: int) -> api.Run:
    for run in (service.run, service.schedule.previous_run) if is_scheduled(service) else ():
        if run.number == number:
            return run
    raise SwarmError(
        f"The result of run {number} is unknown, because {service.name} has been started again "
        f"since. See `swarmctl service ps {service.name}`."
    )


def _check_run(state: ServiceState, run: api.Run) -> None:
    """Raise SwarmError if an unsuccessful run has ended, or if waiting wouldn't help."""
    service, name = state.view.service, state.name
    if service.HasField("quarantine"):
        raise SwarmError(f"service {name}: {service.quarantine.reason}")
    failed = [v for v in state.task_views if v.task.run == run.number and has_failed(v.task)]
    last = max(failed, key=lambda view: view.task.meta.created_at_ns, default=None)
    if run.state != api.RUN_STATE_RUNNING:
        message = f"{describe_run(service, run)} See `swarmctl service logs {name}`."
        raise DeploymentError(message, last.task if last is not None else None)
    if last is None or last.task.failures + 1 < JOB_FAILURES_MAX:
        return
    policy = last.spec.task.restart
    if policy.window_ns or not policy.max_attempts:
        until = "its next run is due" if has_times(service.schedule) else "you run it again"
        raise DeploymentError(
            f"Run {run.number} of {name} keeps failing: {last.task.status.err.rstrip('.')}. "
            f"It is retried until {until}.",
            last.task,
        )
