"""Watch the runs of a container. Each run is a task."""

from __future__ import annotations

import threading
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from swarm import api
from swarm.client.client import Client
from swarm.client.errors import SwarmError
from swarm.model.services.containers import Container
from swarm.model.services.tasks import is_terminal

# Wait this long for a node to report that a container has ended or is gone.
REPORT_TIMEOUT_S = 10.0


@dataclass
class Runs:
    """The watched state of a container. Its service and finished tasks are kept after deletion."""

    tasks: dict[str, api.Task] = field(default_factory=dict[str, api.Task])
    service: api.Service = field(default_factory=api.Service)
    # The IDs of the service and the tasks that haven't been deleted from the cluster's store.
    stored_ids: set[str] = field(default_factory=set[str])


def await_end(client: Client, container: Container, task_id: str) -> api.Task | None:
    """Wait for a task to reach a terminal state, and return the task.

    Return None if the task is deleted, or if it hasn't ended within `REPORT_TIMEOUT_S`.
    """
    for runs in watch_briefly(client, container, REPORT_TIMEOUT_S):
        task = runs.tasks.get(task_id)
        if task is None or is_terminal(task):
            return task
    return None


def watch_briefly(client: Client, container: Container, timeout_s: float) -> Iterator[Runs]:
    """Like `watch_container`, but stop after at most `timeout_s` seconds."""
    with limit_time(client, timeout_s) as watching:
        yield from watch_container(watching, container)


@contextmanager
def limit_time(client: Client, timeout_s: float) -> Generator[Client]:
    """Yield a clone of the client. After `timeout_s`, its calls end the block without an error."""
    with client.clone() as limited:
        timer = threading.Timer(timeout_s, limited.close)
        timer.daemon = True
        deadline = time.monotonic() + timeout_s
        timer.start()
        try:
            yield limited
        except (SwarmError, ValueError):  # A closed channel raises ValueError.
            if time.monotonic() < deadline:
                raise
        finally:
            timer.cancel()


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
            if not runs.stored_ids:
                return


def _apply_event(runs: Runs, event: api.WatchEvent) -> None:
    row = event.object.service if event.object.HasField("service") else event.object.task
    if event.deleted:
        runs.stored_ids.discard(row.id)
    else:
        runs.stored_ids.add(row.id)
    if isinstance(row, api.Service):
        runs.service = row
    elif event.deleted and not is_terminal(row):
        runs.tasks.pop(row.id, None)
    else:
        runs.tasks[row.id] = row
