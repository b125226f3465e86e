"""Print a container's output, for `swarmctl logs` and `swarmctl run`."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import Any

import click

from swarm import api
from swarm.cli.container.list import hint_on_worker, watch_tasks
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.session import Session
from swarm.cli.service.logs import LogWriter, container_log_flags, print_logs
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.operations.container_lookup import (
    IsServiceError,
    find_compose_replica,
    find_container,
)
from swarm.model.services.containers import last_started
from swarm.model.services.tasks import is_terminal


@docker_command("logs", help="Fetch the logs of a container", unsupported=("--details",))
@container_log_flags
@click.argument("reference", metavar="CONTAINER")
@click.pass_obj
def logs(session: Session, reference: str, follow: bool, timestamps: bool, **flags: Any) -> None:
    try:
        with hint_on_worker("logs CONTAINER"):
            reference, is_container = find_container(session.client, reference).service.id, True
    except IsServiceError:
        is_container = False  # Service and task logs get a prefix on each line.
    except NotFoundError:
        reference, is_container = _resolve_compose_name(session.client, reference), True
    print_logs(
        session.client, [reference], raw=is_container, details=False, no_resolve=False,
        no_task_ids=True, no_trunc=False, follow=follow, until_stopped=is_container,
        timestamps=timestamps, **flags,
    )  # fmt: skip


def _resolve_compose_name(client: Client, name: str) -> str:
    """Return the ID of the service with this `container_name`, or of a replica's newest task."""
    service_id, slot = find_compose_replica(client, name)
    if slot is None:
        return service_id
    views = client.tasks.list(service_ids=[service_id])
    tasks = (view.task for view in views if view.task.slot == slot)
    if (task := last_started(sorted(tasks, key=lambda one: one.meta.created_at_ns))) is None:
        raise NotFoundError.with_prefix(f"no such container: {name}")
    return task.id


class LogFollower:
    """Streams a container's output, without repeating lines after a reconnect."""

    def __init__(self, client: Client, service_id: str) -> None:
        self._client = client
        self._service_id = service_id
        self._writer = LogWriter(lambda _: b"", raw=True)
        self._newest_ns_by_stream = {api.LOG_STREAM_STDOUT: -1, api.LOG_STREAM_STDERR: -1}
        # The lines up to these times were printed before the current request, so it skips them.
        self._shown_ns_by_stream = dict(self._newest_ns_by_stream)
        self._held_since_ns = 0
        self._pipe_closed = False
        self._following = client.clone()
        self._thread = threading.Thread(target=self._follow_logs, daemon=True)
        self._thread.start()

    def wait_for_exit(self) -> api.Task:
        """Wait for the task to end, print its remaining output and return the task.

        Raise CliError if the watch fails, and BrokenPipeError if the output pipe is closed.
        """
        tasks = watch_tasks(self._client, self._service_id)
        try:
            ended = next(filter(is_terminal, tasks))
        except (SwarmError, ValueError):
            if self._pipe_closed:
                raise BrokenPipeError from None
            raise
        self._print_rest()
        return ended

    def _follow_logs(self) -> None:
        try:
            for answer in self._following.services.logs(lambda: self._next_request(follow=True)):
                self._print_lines(answer.lines)
        except BrokenPipeError:
            self._pipe_closed = True
            self._client.close()  # Closing the client interrupts `wait_for_exit`.
        except (SwarmError, ValueError):
            pass  # The stream was closed. `_print_rest` fetches the remaining lines.

    def _next_request(self, *, follow: bool) -> api.ServiceLogsRequest:
        self._shown_ns_by_stream = dict(self._newest_ns_by_stream)
        since_ns = self._held_since_ns or max(0, *self._shown_ns_by_stream.values())
        options = api.LogOptions(
            follow=follow, tail=-1, since_ns=since_ns, stdout=True, stderr=True
        )
        return self._request_with(options)

    def _request_overtaken(self) -> api.ServiceLogsRequest:
        """Return a request for output that newer lines of the other stream have overtaken.

        The agent holds back a line without a newline, while it keeps sending the other stream.
        Docker can also log complete lines of the two streams out of order.
        """
        shown = self._shown_ns_by_stream = dict(self._newest_ns_by_stream)
        behind = min(shown, key=shown.__getitem__)
        options = api.LogOptions(
            tail=-1,
            since_ns=shown[behind] + 1,
            until_ns=max(shown.values()),
            stdout=behind == api.LOG_STREAM_STDOUT,
            stderr=behind == api.LOG_STREAM_STDERR,
        )
        return self._request_with(options)

    def _request_with(self, options: api.LogOptions) -> api.ServiceLogsRequest:
        references = [self._service_id]
        return api.ServiceLogsRequest(references=references, options=options, without_older=True)

    def _print_lines(self, lines: Sequence[api.LogLine]) -> None:
        shown, newest = self._shown_ns_by_stream, self._newest_ns_by_stream
        fresh = [line for line in lines if line.timestamp_ns > shown.get(line.stream, -1)]
        for line in fresh:
            newest[line.stream] = max(newest.get(line.stream, -1), line.timestamp_ns)
            self._held_since_ns = line.held_since_ns
        self._writer.write(fresh)

    def _print_rest(self) -> None:
        """Stop following the log and print the last lines of the finished task."""
        self._following.close()
        self._thread.join()
        if max(self._newest_ns_by_stream.values()) > 0:
            for answer in self._client.services.logs(self._request_overtaken):
                self._print_lines(answer.lines)
        for answer in self._client.services.logs(lambda: self._next_request(follow=False)):
            self._print_lines(answer.lines)
