"""The `swarmctl service logs` command, which prints the output of tasks on any node."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cache
from itertools import groupby
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.flags import STRING, docker_bool_option, no_trunc_option, option_group
from swarm.cli.framework.session import Session
from swarm.client import Client, NotFoundError
from swarm.client.operations.logs import follow_logs, log_options
from swarm.client.operations.names import hostnames
from swarm.model.services.autoscaling import most_replicas
from swarm.model.text import truncate_id
from swarm.model.time.times import fixed_nano

container_log_flags = option_group(
    docker_bool_option("--follow", "-f", help="Follow log output"),
    click.option(
        "--since",
        type=STRING,
        help='Show logs since timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" for '
        "42 minutes)",
    ),
    click.option(
        "--until",
        type=STRING,
        help='Show logs before a timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m" '
        "for 42 minutes)",
    ),
    click.option(
        "--tail",
        "-n",
        type=STRING,
        default="all",
        help="Number of lines to show from the end of the logs",
    ),
    click.option("--grep", type=STRING, help="Show only the lines that contain this text"),
    docker_bool_option("--ignore-case", "-i", help="Let --grep ignore upper and lower case"),
    docker_bool_option("--timestamps", "-t", help="Show timestamps"),
)
log_flags = option_group(
    container_log_flags,
    docker_bool_option("--details", help="Show extra details provided to logs"),
    docker_bool_option("--no-resolve", help="Do not map IDs to Names in output"),
    docker_bool_option("--no-task-ids", help="Do not include task IDs in output"),
    no_trunc_option(),
    docker_bool_option("--raw", help="Do not neatly format logs"),
)


@docker_command("logs", help="Fetch the logs of a service or task")
@log_flags
@click.argument("reference", metavar="SERVICE|TASK")
@click.pass_obj
def logs(session: Session, reference: str, **flags: Any) -> None:
    print_logs(session.client, [reference], **flags)


def print_logs(
    client: Client,
    references: Sequence[str],
    *,
    details: bool,
    follow: bool,
    no_resolve: bool,
    no_task_ids: bool,
    no_trunc: bool,
    raw: bool,
    since: str | None,
    until: str | None,
    tail: str,
    timestamps: bool,
    grep: str | None,
    ignore_case: bool,
    until_stopped: bool = False,
) -> None:
    """Print the logs of services and tasks, or raise CliError.

    With `follow`, keep printing until every task has exited and won't restart. With
    `until_stopped`, also return once the services are scaled to zero.
    """
    options = log_options(since, until, tail, grep=grep or "", ignore_case=ignore_case)
    options.follow, options.until_stopped = follow, until_stopped
    width = max(_slot_width(client, reference) for reference in references)
    nodes = {} if raw or no_resolve else hostnames(client)

    @cache
    def task_label(task_id: str, node_id: str, older: tuple[str, str] | None) -> str:
        slot, service = older or ("0", task_id)
        if older is None:
            with suppress(NotFoundError):
                task = client.tasks.get(task_id).task
                slot, service = str(task.slot), task.service_id if no_resolve else task.service_name
        name = f"{service}.{slot}"
        if not no_task_ids:
            name += f".{task_id if no_trunc else truncate_id(task_id)}"
        return f"{name}@{nodes.get(node_id, node_id)}{' ' * max(width - len(slot), 0)}"

    def line_prefix(line: api.LogLine) -> bytes:
        text = f"{fixed_nano(line.timestamp_ns)} " if timestamps else ""
        if not raw:
            older = None
            if line.service_id:
                older = str(line.slot), line.service_id if no_resolve else line.service_name
            text += f"{task_label(line.task_id, line.node_id, older)}    | "
        return (text + (" " if details else "")).encode()

    writer = LogWriter(line_prefix, raw=raw)
    for answer in follow_logs(client, references, options):
        writer.write(answer.lines)
        print_warnings([*answer.warnings, *answer.notices])
    writer.close()


class LogWriter:
    """Writes log lines to stdout or stderr, preserving their order across both streams.

    A line that arrives in fragments is reassembled, unless another line interrupts it.
    """

    def __init__(self, prefix: Callable[[api.LogLine], bytes], *, raw: bool) -> None:
        self._prefix = prefix
        self._raw = raw
        self._unfinished: api.LogLine | None = None

    def write(self, lines: Iterable[api.LogLine]) -> None:
        for stream, run in groupby(lines, lambda line: line.stream):
            parts: list[bytes] = []
            for line in run:
                begun = self._unfinished
                if begun is None or (begun.task_id, begun.stream) != (line.task_id, stream):
                    if begun is not None and not (self._raw and begun.task_id == line.task_id):
                        # The parts are empty, or belong to the unfinished line's stream.
                        _write_to(begun.stream, b"".join(parts) + b"\n")
                        parts.clear()
                    parts.append(self._prefix(line))
                self._unfinished = line if line.partial else None
                parts.append(line.data if self._unfinished else line.data + b"\n")
            _write_to(stream, b"".join(parts))

    def close(self) -> None:
        """Add a final newline if one is missing, except in raw mode."""
        if self._unfinished is not None and not self._raw:
            _write_to(self._unfinished.stream, b"\n")


def _write_to(stream: api.LogStream.ValueType, data: bytes) -> None:
    output = sys.stderr if stream == api.LOG_STREAM_STDERR else sys.stdout
    output.buffer.write(data)
    output.flush()


def _slot_width(client: Client, reference: str) -> int:
    """Return the number of digits in the highest replica number of a service or task.

    Raise CliError if there is no such service or task.
    """
    with suppress(NotFoundError):
        return len(str(most_replicas(client.services.get(reference).spec)))
    with suppress(NotFoundError):
        return len(str(client.tasks.get(reference).task.slot))
    raise CliError(f"no such task or service: {reference}")
