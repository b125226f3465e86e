"""Read services together with their tasks, once or whenever they change.

They are read again whenever a watch reports a change. They are also polled every two seconds, in
case the watch is connected to a manager that hangs.
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from swarm import api
from swarm.client import Client, SwarmError
from swarm.model.services.health import Criteria
from swarm.model.services.modes import is_scaled_to_zero
from swarm.model.services.restart import has_run
from swarm.model.services.tasks import group_by_slot, has_process, is_terminal
from swarm.model.stacks.stacks import short_name, stack_of

_POLL_S = 2.0
_DEBOUNCE_S = 0.05
"""Minimum time between two reads, so that bursts of changes are batched."""


@dataclass(frozen=True)
class ServiceState:
    view: api.ServiceView
    task_views: Sequence[api.TaskView]

    @property
    def name(self) -> str:
        """The name in the cluster, such as "shop_web"."""
        return self.view.service.name

    @property
    def short_name(self) -> str:
        """The name in the Compose file, such as "web"."""
        return short_name(stack_of(self.view.spec.annotations.labels), self.name)

    @property
    def tasks(self) -> list[api.Task]:
        """The tasks, oldest first, except unfinished ones on nodes that are down."""
        known = (v.task for v in self.task_views if not v.node_down or is_terminal(v.task))
        return sorted(known, key=lambda task: task.meta.created_at_ns)

    @property
    def criteria(self) -> Criteria:
        """The part of the service's criteria that the managers have sent."""
        down_ids = {view.task.id for view in self.task_views if view.node_down}
        left_ids = {view.task.id for view in self.task_views if view.left_as_is}
        return Criteria(
            self.view,
            is_node_down=lambda task: task.id in down_ids,
            is_left_as_is=lambda task: task.id in left_ids,
        )

    @property
    def running_tasks(self) -> list[api.Task]:
        """The tasks that have a process, including those that aren't healthy yet."""
        return list(filter(has_process, self.tasks))

    @property
    def last_tasks(self) -> list[api.Task]:
        """The newest task of each replica."""
        return [tasks[-1] for tasks in group_by_slot(self.tasks)]

    @property
    def is_scaled_to_zero(self) -> bool:
        return is_scaled_to_zero(self.view.spec)

    @property
    def is_finished(self) -> bool:
        """True if all tasks have exited and won't restart. False for a service scaled to zero."""
        return not self.is_scaled_to_zero and self.is_stopped

    @property
    def is_stopped(self) -> bool:
        """True if the service is finished or scaled to zero, and no task is still running."""
        return has_run(self.view.service, self.view.spec, self.tasks)

    def label_of(self, task: api.Task) -> str:
        """Return Docker Compose's name for one of the service's containers, such as "web-1"."""
        return f"{self.short_name}-{task.slot or task.node_id[:6]}"


def read_states(client: Client, services: Sequence[api.ServiceView]) -> list[ServiceState]:
    """Fetch the services' tasks, and return each service together with its tasks."""
    tasks_by_service = _list_tasks(client, [view.service.id for view in services])
    return [ServiceState(view, tasks_by_service[view.service.id]) for view in services]


def _list_tasks(client: Client, service_ids: Sequence[str]) -> dict[str, list[api.TaskView]]:
    by_service: dict[str, list[api.TaskView]] = {service_id: [] for service_id in service_ids}
    # An empty filter would match all tasks.
    for view in client.tasks.list(service_ids=service_ids) if service_ids else ():
        by_service[view.task.service_id].append(view)
    return by_service


def follow_states(
    client: Client, service_ids: Sequence[str], wake_in_s: Callable[[], float] = lambda: _POLL_S
) -> Generator[list[ServiceState]]:
    """Yield the services' states now, after each change, and at least every few seconds.

    `wake_in_s` returns the time after which the caller needs the next states even without a change.
    A service that is removed is left out from then on.
    """
    with watch_changes(client, *service_ids) as changes:
        while True:
            # Read the tasks first. Otherwise an update's new tasks could be seen without its
            # status, and the update would seem to be complete.
            tasks_by_service = _list_tasks(client, service_ids)
            views = client.services.get_existing(service_ids)
            yield [ServiceState(view, tasks_by_service[view.service.id]) for view in views]
            await_change(changes, max(0, min(_POLL_S, wake_in_s())))


def ended_task_ids(states: Iterable[ServiceState]) -> set[str]:
    return {task.id for state in states for task in state.tasks if is_terminal(task)}


def in_start_order(states: Sequence[ServiceState]) -> list[list[ServiceState]]:
    """Group the services so that each comes in a later group than its dependencies."""
    groups: list[list[ServiceState]] = []
    left = {state.name: state for state in states}
    while left:
        free = [
            state
            for state in left.values()
            if not any(needed.service_name in left for needed in state.view.spec.depends_on)
        ]
        # If no service is free, there is a dependency cycle, so put the rest in one group. Managers
        # reject cycles in a stack, but updates to single services can still create one.
        groups.append([left.pop(state.name) for state in free or list(left.values())])
    return groups


def await_change(changes: queue.Queue[None], most_s: float = _POLL_S) -> None:
    """Wait up to `most_s` seconds for a change, then drain the queued notifications."""
    with suppress(queue.Empty):
        changes.get(timeout=most_s)
        time.sleep(_DEBOUNCE_S)
        while True:
            changes.get_nowait()


@contextmanager
def watch_changes(client: Client, *service_ids: str) -> Generator[queue.Queue[None]]:
    """Yield a queue that receives an item whenever one of the services or their tasks changes."""
    changes: queue.Queue[None] = queue.Queue()
    watcher = client.clone()

    def watch() -> None:
        tables = [api.TABLE_SERVICE, api.TABLE_TASK]
        # If the watch fails, the caller's polling still notices changes.
        with suppress(SwarmError, ValueError):
            for _ in watcher.cluster.watch(
                api.WatchRequest(tables=tables, service_ids=service_ids)
            ):
                changes.put(None)

    if service_ids:  # An empty filter would match all services.
        threading.Thread(target=watch, name="watch", daemon=True).start()
    try:
        yield changes
    finally:
        watcher.close()
