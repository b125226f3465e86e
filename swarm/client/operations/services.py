"""Change services, and find the services of a stack."""

from __future__ import annotations

from collections.abc import Callable

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.connection import retry_on_conflict
from swarm.model.services.autoscaling import policy_of, warn_of_ignored_count
from swarm.model.services.modes import is_per_node, is_scaled_to_zero, with_replicas
from swarm.model.stacks.stacks import EMPTY_STACK_NAME, stack_of

_NOT_SCALABLE = "scale can only be used with replicated or replicated-job mode"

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
    `login` returns the registry credentials to send for an image. Raise SwarmError on failure.
    """

    def try_update() -> api.UpdateServiceResponse:
        request = plan_change(client, reference, change, check_index, rollback_to).update_service
        if login is not None:
            request.registry_auth = login(request.spec.task.container.image)
        return client.services.update(request)

    return retry_on_conflict(try_update)


def scale_service(
    client: Client, reference: str, change: Change, check_index: int | None = None
) -> api.UpdateServiceResponse:
    """Apply a change from `scale_to`, unless the service has that many replicas or is autoscaled.

    An update with an identical spec would resume a paused update, and run a job again.
    """

    def try_update() -> api.UpdateServiceResponse:
        found = client.services.get(reference)
        spec = change(found.spec)
        is_autoscaled = policy_of(found.spec) is not None and not is_scaled_to_zero(spec)
        if spec == found.spec or is_autoscaled:
            return api.UpdateServiceResponse(service=found, warnings=warn_of_ignored_count(spec))
        return client.services.update(_build_request(found, spec, check_index))

    return retry_on_conflict(try_update)


def _build_request(
    found: api.ServiceView,
    spec: api.ServiceSpec | None,
    check_index: int | None,
    rollback_to: int = 0,
) -> api.UpdateServiceRequest:
    """Build the request that gives a service this spec, or rolls it back if `spec` is None."""
    return api.UpdateServiceRequest(
        service_id=found.service.id,
        version=found.service.meta.version,
        spec=spec,
        rollback=spec is None,
        rollback_to=rollback_to,
        check_index=check_index,
        makes_release=True,
    )


def plan_change(
    client: Client,
    reference: str,
    change: Change | None,
    check_index: int | None = None,
    rollback_to: int = 0,
) -> api.PlannedChange:
    """Return the request that `change_service` would send, for `client.cluster.plan`."""
    found = client.services.get(reference)
    spec = None if change is None else change(found.spec)
    return api.PlannedChange(update_service=_build_request(found, spec, check_index, rollback_to))


def scale_to(replicas: int, refusal: str = _NOT_SCALABLE) -> Change:
    """Return a function that sets the number of replicas in a spec.

    `refusal` is the error message for a global service, with {} in place of its name.
    """

    def change(spec: api.ServiceSpec) -> api.ServiceSpec:
        if is_per_node(spec):
            raise SwarmError(refusal.format(spec.annotations.name))
        return with_replicas(spec, replicas)

    return change


def force_update(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Change a spec so that the service replaces all its tasks."""
    spec.task.force_update += 1
    return spec


def services_of(client: Client, name: str) -> list[api.ServiceView]:
    """Return a stack's services, sorted by name. Raise SwarmError if the name is empty."""
    if not name:
        raise SwarmError(EMPTY_STACK_NAME)
    services = client.services.list()
    found = [view for view in services if stack_name(view) == name]
    return sorted(found, key=lambda view: view.service.name)


def stack_name(view: api.ServiceView) -> str:
    """Return the name of the service's stack, or "" if it isn't part of one."""
    return stack_of(view.spec.annotations.labels)


def require_services(client: Client, name: str) -> list[api.ServiceView]:
    """Return a stack's services. Raise SwarmError if it has none."""
    found = services_of(client, name)
    if not found:
        raise SwarmError(f"nothing found in stack: {name}")
    return found
