"""Start, stop and remove containers.

Starting, stopping and killing are one request each, which the managers finish even if the caller
dies. These functions only add the wait for the outcome.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from itertools import chain
from signal import SIGKILL

from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.container_lookup import list_containers
from swarm.client.operations.filters import NO_FILTERS, Filters, Prunable, matcher
from swarm.client.operations.pruning import find_deployer, may_prune
from swarm.client.operations.runs import watch_container
from swarm.client.operations.waiting.deployment_monitor import describe_lost_task
from swarm.client.operations.waiting.service_states import await_change, watch_changes
from swarm.model.containers.signals import signal_number
from swarm.model.limits import GRACE_NS_MAX
from swarm.model.services.containers import Container
from swarm.model.services.modes import is_per_node
from swarm.model.services.tasks import has_process, is_terminal
from swarm.model.time.durations import NS_PER_SECOND


def stop_options(signal: str | None = None, timeout_s: int | None = None) -> api.StopOptions:
    """Return the options of `docker stop`. Raise SwarmError if the signal is unknown.

    Both default to the container's own settings. A negative `timeout_s` means no limit.
    """
    parse_signal(signal or "SIGTERM")
    options = api.StopOptions(signal=signal or "")
    if timeout_s is not None:
        options.grace_ns = max(-1, min(timeout_s * NS_PER_SECOND, GRACE_NS_MAX))
    return options


def parse_signal(signal: str) -> int:
    """Return the number of a signal, or raise SwarmError if the name is unknown."""
    try:
        return signal_number(signal)
    except ValueError:
        raise SwarmError(f"invalid signal: {signal}") from None


def start_container(
    client: Client, container: Container, restart: api.StopOptions | None = None
) -> None:
    """Start a container and wait until it runs. With `restart`, stop a running one first.

    Raise SwarmError if it can't start. The managers have then stopped it, and remove it if it has
    `--rm`.
    """
    with client.clone() as watching:
        # Open the watch first, because a `--rm` container may exit and be removed quickly.
        changes = watch_container(watching, container)
        current = next(changes)
        version = client.containers.start(container.service.id, restart)
        error = "it was removed"
        for service in (runs.service for runs in chain([current], changes)):
            if service.meta.version < version:
                continue
            if service.transition != api.TRANSITION_STARTING or service.HasField("quarantine"):
                error = service.start_error or service.quarantine.reason
                break
    if error:
        raise SwarmError(f"cannot start container {container.service.name}: {error}")


def stop_container(
    client: Client, container: Container, options: api.StopOptions | None = None
) -> list[str]:
    """Stop a container and wait until it has exited. Return a warning if its node is down.

    A standalone container stays stopped. The task of a service is replaced as its restart policy
    says. To prevent that, use `stop_service`.
    """
    if container.task is None or container.is_standalone:
        return stop_service(client, container.service.id, options)
    task = container.task.task
    client.containers.stop(task.id, options)
    return _await_end(client, task.service_id, [task.id] if has_process(task) else [])


def stop_service(
    client: Client, reference: str, options: api.StopOptions | None = None
) -> list[str]:
    """Scale a service to zero, and wait until its containers have exited. Return the warnings.

    The service keeps its tasks, with their logs and exit codes. A global service can't be scaled,
    so its restart policy applies.
    """
    view = client.services.get(reference)
    service_id, is_scaled = view.service.id, not (is_per_node(view.spec) or view.spec.unstarted)
    tasks = client.tasks.list(service_ids=[service_id])
    client.containers.stop(service_id, options)
    # Don't wait for newer tasks, because somebody may start the service again in the meantime.
    stopped_ids = {one.task.id for one in tasks if is_scaled or has_process(one.task)}
    return _await_end(client, service_id, stopped_ids)


def kill_task(client: Client, task: api.Task, signal: str = "SIGKILL") -> list[str]:
    """Send a signal to a task. As in Docker, wait for its end only if the signal is SIGKILL.

    After SIGKILL or its stop signal, a standalone container isn't restarted. Return the warnings.
    """
    number = parse_signal(signal)
    client.containers.kill(task.id, signal)
    return _await_end(client, task.service_id, [task.id]) if number == SIGKILL else []


def edit_container(
    client: Client, container: Container, change: Callable[[api.ServiceSpec], object]
) -> api.ServiceView:
    """Change a container's spec without waiting. A container that has exited stays stopped."""

    def edit_spec(spec: api.ServiceSpec) -> None:
        change(spec)
        # Skip the five seconds that an update normally spends watching the new task for failures,
        # so that the command returns sooner.
        spec.update.monitor_ns = 0
        if container.state == "exited":
            spec.replicated.replicas = 0  # The new spec would start the container otherwise.

    return client.services.edit(container.service.id, edit_spec).service


def require_stopped(warnings: Sequence[str]) -> None:
    """Raise SwarmError if a stop has returned warnings, because a container may then still run."""
    if warnings:
        raise SwarmError("\n".join(warnings))


def _await_end(client: Client, service_id: str, task_ids: Collection[str]) -> list[str]:
    """Wait until the tasks have ended. Return a warning for each one whose node is down."""
    with watch_changes(client, service_id) as changes:
        while True:
            views = client.tasks.list(service_ids=[service_id])
            stopping = [v for v in views if v.task.id in task_ids and not is_terminal(v.task)]
            if all(view.node_down for view in stopping):
                return [describe_lost_task(view.task) for view in stopping]
            await_change(changes)


def prune_containers(client: Client, filters: Filters = NO_FILTERS) -> list[Container]:
    """Remove the stopped containers that match the filters, and return them."""
    should_prune = matcher(client, "prune", filters)
    deployer = find_deployer(client)
    chosen = [
        container
        for container in list_containers(client)
        if container.stays_stopped
        and may_prune(deployer, container.spec.annotations)
        and should_prune(Prunable(container.service.meta.created_at_ns, container.labels))
    ]
    for container in chosen:
        remove_if_exists(client, container.service.id)
    return chosen


def remove_if_exists(client: Client, service_id: str) -> Sequence[str]:
    """Remove a service, and return the warnings about the data that it leaves."""
    with suppress(NotFoundError):  # With --rm, the cluster may have removed the container already.
        return client.services.remove(service_id)
    return ()
