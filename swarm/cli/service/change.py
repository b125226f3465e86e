"""Changes an existing service's spec, or shows the plan for that change."""

from __future__ import annotations

import copy
from collections.abc import Callable, Sequence

from swarm import api
from swarm.cli.framework.errors import CliError
from swarm.client import Client
from swarm.client.connection import retry_on_conflict

Change = Callable[[api.ServiceSpec], api.ServiceSpec]


def change_service(
    client: Client,
    reference: str,
    change: Change | None,
    *,
    rollback_to: int = 0,
    check_index: int | None = None,
    login: Callable[[str], str] | None = None,
) -> api.UpdateServiceResponse:
    """Read, change and write a service's spec, retrying on a version conflict.

    If `change` is None, roll back to revision `rollback_to`, or to the previous spec if that is 0.
    `login` returns the registry credentials to send for an image. Raise CliError on failure.
    """

    def try_update() -> api.UpdateServiceResponse:
        request = _build_request(client, reference, change, rollback_to, check_index)
        if login is not None:
            request.registry_auth = login(request.spec.task.container.image)
        return client.services.update(request)

    return retry_on_conflict(try_update)


def _build_request(
    client: Client, reference: str, change: Change | None, rollback_to: int, check_index: int | None
) -> api.UpdateServiceRequest:
    """Fetch the service's current spec and build the update request from it."""
    found = client.services.get(reference)
    return api.UpdateServiceRequest(
        service_id=found.service.id,
        version=found.service.meta.version,
        spec=None if change is None else change(found.spec),
        rollback=change is None,
        rollback_to=rollback_to,
        check_index=check_index,
    )


def plan_change(
    client: Client,
    reference: str,
    change: Change | None,
    check_index: int | None,
    rollback_to: int = 0,
) -> api.PlannedChange:
    request = _build_request(client, reference, change, rollback_to, check_index)
    return api.PlannedChange(update_service=request)


def print_plan(client: Client, changes: Sequence[api.PlannedChange], format: str | None) -> int:
    # Only --plan needs this module, and its imports are slow.
    from swarm.cli.service.plan import show_plan

    return show_plan(client, changes, format)


def with_replicas(spec: api.ServiceSpec, replicas: int) -> api.ServiceSpec:
    """Return a copy of `spec` with a new replica count.

    For a job, this sets the total number of completions.
    """
    new = copy.deepcopy(spec)
    if spec.HasField("replicated_job"):
        new.replicated_job.total_completions = replicas
    elif spec.HasField("replicated"):
        new.replicated.replicas = replicas
    else:
        raise CliError("replicas can only be used with replicated or replicated-job mode")
    return new
