"""The task table, shared by `service ps`, `node ps` and `stack ps`."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.output.tables import Column, Columns, failed_times, print_list, time_ago, time_left
from swarm.client import Client
from swarm.client.operations.filters import matcher
from swarm.client.operations.names import hostnames, natural_key
from swarm.model.docker.enum_names import TASK_STATE
from swarm.model.docker.task_status import desired_state, error_of, host_ports
from swarm.model.images.reference import display_image
from swarm.model.networks.ports import format_ports
from swarm.model.services.restart import streak_of
from swarm.model.services.tasks import (
    describe_closed_ports,
    health_remark,
    is_desired_running,
    task_name,
)
from swarm.model.text import ellipsis, join_lines, truncate_id

task_flags = flags.option_group(
    flags.filter_option(),
    flags.format_option(),
    flags.docker_bool_option("--no-resolve", help="Do not map IDs to Names"),
    flags.no_trunc_option(),
    flags.quiet_option("Only display task IDs"),
)
_LONGEST_ERROR = 30


def _shorten_error(text: str) -> str:
    error = text.strip('"')
    return f'"{ellipsis(error, _LONGEST_ERROR)}"' if error else ""


class TaskRow(NamedTuple):
    """A task, with its name and its node's name as the table shows them."""

    view: api.TaskView
    name: str
    node: str


COLUMNS: Columns[TaskRow] = (
    Column("ID", "ID", lambda row: row.view.task.id, truncate_id),
    Column("Name", "NAME", lambda row: row.name),
    Column("Image", "IMAGE", lambda row: row.view.spec.task.container.image, display_image),
    Column("Node", "NODE", lambda row: row.node),
    Column("DesiredState", "DESIRED STATE", lambda row: desired_state(row.view).capitalize()),
    Column("CurrentState", "CURRENT STATE", lambda row: _current_state(row.view)),
    Column("Error", "ERROR", lambda row: _describe_error(row.view), _shorten_error),
    Column("Ports", "PORTS", lambda row: ",".join(format_ports(host_ports(row.view)))),
)


def list_tasks(
    client: Client, request: api.ListTasksRequest, *, filter: Sequence[str], **options: Any
) -> None:
    passes = matcher(client, "task", flags.parse_filters(filter))
    tasks = client.tasks.list(service_ids=request.service_ids, node_ids=request.node_ids)
    print_tasks([view for view in tasks if passes(view)], hostnames(client), **options)


def print_tasks(
    tasks: Iterable[api.TaskView],
    nodes: Mapping[str, str],
    *,
    format: str | None,
    quiet: bool,
    no_trunc: bool,
    no_resolve: bool,
    columns: Columns[TaskRow] = COLUMNS,
) -> None:
    """Print a table of tasks. `nodes` maps IDs to hostnames. Raise CliError for a bad format."""
    named = [(_task_name(view.task, no_resolve), view) for view in tasks]
    named.sort(key=lambda pair: pair[1].task.meta.created_at_ns, reverse=True)
    named.sort(key=lambda pair: natural_key(pair[0]))
    indent = " \\_ " if (format or "table").startswith("table") else ""
    rows: list[TaskRow] = []
    previous = None
    for name, view in named:
        shown = f"{indent}{name}" if name == previous else name
        node = view.task.node_id
        rows.append(TaskRow(view, shown, node if no_resolve else nodes.get(node, node)))
        previous = name
    print_list(rows, columns, format=format, quiet=quiet, no_trunc=no_trunc or quiet)
    if not (format or quiet or no_trunc):
        _explain_waiting(view.task for _, view in named)
        _explain_failing(view.task for _, view in named)


def _explain_waiting(tasks: Iterable[api.Task]) -> None:
    """Print the full reasons why tasks wait, because the table cuts them short."""
    waiting = (t for t in tasks if t.status.state < api.TASK_STATE_RUNNING and t.status.err)
    for line in sorted({f"{task.service_name} waits: {task.status.err}" for task in waiting}):
        click.echo(line, err=True)


def _explain_failing(tasks: Iterable[api.Task]) -> None:
    """Print how often the worst replica of each service has failed in a row."""
    failing = sorted(filter(_describe_failures, tasks), key=lambda task: task.failures)
    for task in {task.service_id: task for task in failing}.values():
        click.echo(f"{task_name(task)} {_describe_failures(task)}", err=True)


def _describe_failures(task: api.Task) -> str:
    """Return a text such as "failed 5 times since 23:14, next try in 40s", or "" if all is well."""
    now_ns = time.time_ns()
    streak = streak_of(task, now_ns)
    if streak.failures < 2 or not is_desired_running(task):
        return ""
    is_delayed = task.start_after_ns > now_ns
    next_try = f", next try in {time_left(task.start_after_ns)}" if is_delayed else ""
    return failed_times(*streak) + next_try


def _describe_error(view: api.TaskView) -> str:
    task, error = view.task, join_lines(error_of(view.task))
    if view.node_down and task.status.state <= api.TASK_STATE_RUNNING:
        error = error or "its node is down"
    error = error or _describe_failures(task) or describe_closed_ports(task)
    return f'"{error}"' if error else ""


def _current_state(view: api.TaskView) -> str:
    """Return a text such as "Running 5 seconds ago", with the health if the state hides it."""
    status = view.task.status
    age = time_ago(status.timestamp_ns).lower()
    text = f"{TASK_STATE.name_of(status.state).capitalize()} {age}"
    if status.state == api.TASK_STATE_RUNNING and view.spec.task.container.health_is_advisory:
        return text + health_remark(status.container.health)
    return text


def _task_name(task: api.Task, no_resolve: bool) -> str:
    service = task.service_id if no_resolve else task.service_name or task.service_id
    return f"{service}.{task.slot or task.node_id}"
