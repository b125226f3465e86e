"""List and find the cluster's containers, as defined in `swarm.model.services.containers`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from contextlib import suppress

from swarm import api
from swarm.client.client import Client
from swarm.client.errors import AmbiguousError, NotFoundError
from swarm.model.services.containers import (
    Container,
    find_compose_slot,
    is_container,
    object_id_of,
)
from swarm.model.stacks.stacks import CONTAINER_NAME_LABEL
from swarm.model.text import SHORT_ID_LENGTH


def list_containers(
    client: Client, *, with_tasks: bool = False, listed: list[api.ServiceView] | None = None
) -> list[Container]:
    """Return the standalone containers, newest first.

    With `with_tasks`, also return a container for each started task of an ordinary service.
    Pass all services as `listed` if you have them already.
    """
    listed = list(client.services.list()) if listed is None else listed
    services = [view for view in listed if is_container(view.spec)]
    service_ids = None if with_tasks else [view.service.id for view in services]
    tasks = client.tasks.list(service_ids=service_ids) if with_tasks or services else ()
    runs: defaultdict[str, list[api.TaskView]] = defaultdict(list)
    for view in tasks:
        runs[view.task.service_id].append(view)
    found = [Container.of_service(view, runs[view.service.id]) for view in services]
    if with_tasks:
        found += [Container.of_task(view) for view in tasks if _has_own_container(view)]
    return sorted(found, key=lambda container: -container.service.meta.created_at_ns)


def _has_own_container(view: api.TaskView) -> bool:
    state = view.task.status.state
    has_started = state >= api.TASK_STATE_STARTING and state != api.TASK_STATE_REJECTED
    return has_started and not is_container(view.spec)


def read_container(client: Client, view: api.ServiceView) -> Container:
    """Fetch the tasks of a service that `run` created, and return it as a Container."""
    return Container.of_service(view, client.tasks.list(service_ids=[view.service.id]))


def get_container(client: Client, reference: str) -> Container:
    """Find a container by name, ID, ID prefix or its name under Docker Compose.

    As in Docker, a task's ID doesn't identify its container. Raise NotFoundError if nothing
    matches, or AmbiguousError if a prefix matches several containers.
    """
    reference = reference.removeprefix("/")
    object_id = object_id_of(reference)
    wanted = object_id or reference
    with suppress(NotFoundError, AmbiguousError):
        view = client.services.get(wanted)
        is_meant = wanted == view.service.name or len(wanted) >= SHORT_ID_LENGTH
        if is_meant and is_container(view.spec):
            return read_container(client, view)
    if object_id or "." in reference:
        with suppress(NotFoundError):
            task = client.tasks.get(wanted)
            if not is_container(task.spec):
                return Container.of_task(task)
    if reference and not object_id and (found := _search_containers(client, reference)):
        return found
    raise NotFoundError(f"No such container: {reference}")


def _search_containers(client: Client, reference: str) -> Container | None:
    """Return the container with this name or ID prefix. A replica's tasks share their names."""
    containers = list_containers(client, with_tasks=True)
    if named := [container for container in containers if container.has_name(reference)]:
        _require_one_service(reference, {one.spec.annotations.name for one in named})
        return next((one for one in named if one.state == "running"), named[0])
    found = [container for container in containers if container.id.startswith(reference)]
    if len(found) > 1:
        raise AmbiguousError(f"multiple IDs found with provided prefix: {reference}")
    return next(iter(found), None)


def _require_one_service(container_name: str, service_names: Collection[str]) -> None:
    if len(service_names) > 1:
        raise AmbiguousError(
            f"Several services have the container name {container_name}. Use one of "
            f"{', '.join(sorted(service_names))}."
        )


def find_compose_replica(client: Client, name: str) -> tuple[str, int | None]:
    """Return the service's ID and the slot for a name such as "shop-web-2".

    A `container_name` means the whole service, so its slot is None. Raise NotFoundError if nothing
    has the name, or AmbiguousError if several services have it.
    """
    found = [
        (view.service, slot)
        for view in client.services.list()
        if (slot := find_compose_slot(view.spec, name))
        or view.spec.annotations.labels.get(CONTAINER_NAME_LABEL) == name
    ]
    _require_one_service(name, [service.name for service, _ in found])
    if not found:
        raise NotFoundError.with_prefix(f"no such container: {name}")
    service, slot = found[0]
    return service.id, slot


class IsServiceError(NotFoundError):
    """The name or ID belongs to a service or one of its tasks, and not to a container."""


def find_container(client: Client, reference: str) -> Container:
    """Look up a standalone container by name, container ID, service ID or task ID.

    Unlike `get_container`, this never returns a service's task. It raises IsServiceError instead.
    """
    try:
        found = client.services.get(object_id_of(reference) or reference)
    except NotFoundError:
        try:
            owner = client.tasks.get(reference).task.service_id
            found = client.services.get(owner)
        except NotFoundError:
            raise NotFoundError.with_prefix(f"no such container: {reference}") from None
    if not is_container(found.spec):
        raise IsServiceError(f"{reference} is a service. Use `swarmctl service` instead.")
    return read_container(client, found)
