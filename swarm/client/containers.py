"""Find and watch the cluster's containers, as defined in `swarm.model.containers`."""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress

from swarm import api
from swarm.client.client import Client
from swarm.client.errors import AmbiguousError, NotFoundError, SwarmError
from swarm.model.containers import Container, is_container, object_id_of
from swarm.model.stacks import CONTAINER_NAME_LABEL
from swarm.model.tasks import is_terminal

# Wait this long for a node to report that a container has ended or is gone.
REPORT_TIMEOUT_S = 10.0
_HEX_DIGITS = frozenset("0123456789abcdef")
# swarmctl shows this many characters of a service's id.
_SHORT_ID_LENGTH = 12


def list_containers(client: Client, *, with_tasks: bool = False) -> list[Container]:
    """Return the standalone containers, newest first.

    With `with_tasks`, also return a container for each started task of an ordinary service.
    """
    services = [view for view in client.services.list() if is_container(view.spec)]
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
    """Find a container by name, ID or ID prefix.

    As in Docker, a task's ID doesn't identify its container. Raise NotFoundError if nothing
    matches, or AmbiguousError if a prefix matches several containers.
    """
    reference = reference.removeprefix("/")
    object_id = object_id_of(reference)
    wanted = object_id or reference
    with suppress(NotFoundError, AmbiguousError):
        view = client.services.get(wanted)
        is_meant = wanted == view.service.name or len(wanted) >= _SHORT_ID_LENGTH
        if is_meant and is_container(view.spec):
            return read_container(client, view)
    if object_id or "." in reference:
        with suppress(NotFoundError):
            task = client.tasks.get(wanted)
            if not is_container(task.spec):
                return Container.of_task(task)
    elif reference and _HEX_DIGITS.issuperset(reference):
        found = [c for c in list_containers(client, with_tasks=True) if c.id.startswith(reference)]
        if len(found) > 1:
            raise AmbiguousError(f"multiple IDs found with provided prefix: {reference}")
        if found:
            return found[0]
    raise NotFoundError(f"No such container: {reference}")


def get_by_container_name(client: Client, name: str) -> api.ServiceView:
    """Find the service that has this `container_name` in its Compose file.

    Raise NotFoundError if there is none, or AmbiguousError if several stacks use the name.
    """
    services = client.services.list()
    found = [v for v in services if v.spec.annotations.labels.get(CONTAINER_NAME_LABEL) == name]
    if len(found) > 1:
        names = ", ".join(view.service.name for view in found)
        raise AmbiguousError(
            f"Several services have the container name {name}. Use one of {names}."
        )
    if not found:
        raise NotFoundError(f"Error: no such container: {name}")
    return found[0]


class Runs:
    """The watched state of a container's tasks. Finished tasks are kept even after deletion.

    This is not a dataclass, because importing `dataclasses` would slow down `swarmctl ps`.
    """

    def __init__(self, tasks: dict[str, api.Task] | None = None) -> None:
        self.tasks = {} if tasks is None else tasks
        # The IDs of the tasks that haven't been deleted from the cluster's store.
        self.stored_ids: set[str] = set()
        self.has_service = False


@contextmanager
def time_limit(
    watching: Client, timeout_s: float, only_if: Callable[[], bool] = lambda: True
) -> Generator[None]:
    """End the block without an error after `timeout_s` seconds, by closing the client it waits on.

    If `only_if` returns False at that time, the block keeps running without a limit.
    """
    expired = threading.Event()

    def expire() -> None:
        if only_if():
            expired.set()
            watching.close()

    timer = threading.Timer(timeout_s, expire)
    timer.daemon = True
    timer.start()
    try:
        yield
    except (SwarmError, ValueError):  # A closed channel raises ValueError.
        if not expired.is_set():
            raise
    finally:
        timer.cancel()


def await_end(
    client: Client, container: Container, task_id: str, timeout_s: float = REPORT_TIMEOUT_S
) -> api.Task | None:
    """Wait for a task to reach a terminal state, and return the task.

    Return None if the task is deleted, or if it hasn't ended within `timeout_s` seconds.
    """
    for runs in watch_briefly(client, container, timeout_s):
        task = runs.tasks.get(task_id)
        if task is None or is_terminal(task):
            return task
    return None


def watch_briefly(client: Client, container: Container, timeout_s: float) -> Iterator[Runs]:
    """Like `watch_container`, but stop after at most `timeout_s` seconds."""
    with client.clone() as watching, time_limit(watching, timeout_s):
        yield from watch_container(watching, container)


def watch_container(client: Client, container: Container) -> Iterator[Runs]:
    """Yield a container's tasks now and after each change, until the container is removed."""
    only = None if container.is_standalone or container.task is None else container.task.task
    runs, is_listed = Runs(), False

    def request() -> api.WatchRequest:
        nonlocal runs, is_listed
        ended = {key: task for key, task in runs.tasks.items() if is_terminal(task)}
        runs, is_listed = Runs(ended), False
        tables = [api.TABLE_TASK] if only else [api.TABLE_TASK, api.TABLE_SERVICE]
        service_id = only.service_id if only else container.service.id
        return api.WatchRequest(tables=tables, service_id=service_id)

    for answer in client.cluster.watch(request):
        for event in answer.events:
            if only is None or event.object.task.id == only.id:
                _apply_event(runs, event)
        is_listed |= answer.current
        if is_listed:
            yield runs
            if not (runs.has_service or runs.stored_ids):
                return


def _apply_event(runs: Runs, event: api.WatchEvent) -> None:
    task = event.object.task
    if event.object.HasField("service"):
        runs.has_service = not event.deleted
    elif not event.deleted:
        runs.tasks[task.id] = task
        runs.stored_ids.add(task.id)
    else:
        runs.stored_ids.discard(task.id)
        runs.tasks[task.id] = task
        if not is_terminal(task):
            del runs.tasks[task.id]
