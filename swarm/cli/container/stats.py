"""The `swarmctl stats` command, which shows the resource usage of containers on all nodes."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.flags import docker_bool_option, format_option, no_trunc_option
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, print_list
from swarm.client import Client, NotFoundError
from swarm.client.operations.names import hostnames, natural_key
from swarm.model.quantities import bytes_size, human_size
from swarm.model.services.tasks import task_name
from swarm.model.text import truncate_id

# Look up at most this many tasks individually. Beyond that, list all tasks in a single call.
_ONE_BY_ONE_MAX = 10
_CLEAR = "\033[H\033[J"


@docker_command(
    "stats",
    help="Display a live stream of container(s) resource usage statistics",
    unsupported=("--all", "-a"),
)
@format_option()
@docker_bool_option("--no-stream", help="Disable streaming stats and only pull the first result")
@no_trunc_option()
@click.argument("references", metavar="CONTAINER", nargs=-1)
@click.pass_obj
def stats(
    session: Session,
    references: tuple[str, ...],
    format: str | None,
    no_stream: bool,
    no_trunc: bool,
) -> None:
    client, names = session.client, _NameCache(session.client)
    request = api.StatsRequest(references=references)
    before: dict[str, api.TaskUsage] = {}
    answers = client.tasks.stats(request)
    for number, answer in enumerate(answers):
        if not (no_stream and number == 0):  # Computing CPU usage takes two samples.
            if sys.stdout.isatty() and not no_stream:
                sys.stdout.write(_CLEAR)
            rows = names.sort_by_task(answer.tasks)
            print_list(rows, _list_columns(names, before), format=format, no_trunc=no_trunc)
            sys.stdout.flush()
            if no_stream:
                return
        before = {usage.task_id: usage for usage in answer.tasks}


class _NameCache:
    """Caches task and node names, so that each is fetched only once."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._tasks: dict[str, str] = {}
        self._nodes: dict[str, str] = {}

    def sort_by_task(self, usages: Sequence[api.TaskUsage]) -> list[api.TaskUsage]:
        if len({usage.task_id for usage in usages} - self._tasks.keys()) > _ONE_BY_ONE_MAX:
            views = self._client.tasks.list()
            self._tasks |= {view.task.id: task_name(view.task) for view in views}
        return sorted(usages, key=lambda usage: natural_key(self.find_task_name(usage.task_id)))

    def find_task_name(self, task_id: str) -> str:
        if task_id not in self._tasks:
            try:
                name = task_name(self._client.tasks.get(task_id).task)
            except NotFoundError:
                name = "--"
            self._tasks[task_id] = name
        return self._tasks[task_id]

    def find_node_name(self, node_id: str) -> str:
        if node_id not in self._nodes:
            self._nodes |= hostnames(self._client)
        return self._nodes.get(node_id, node_id)


def _list_columns(names: _NameCache, before: Mapping[str, api.TaskUsage]) -> Columns[api.TaskUsage]:
    def describe_memory(usage: api.TaskUsage) -> str:
        return f"{bytes_size(usage.memory_bytes)} / {bytes_size(usage.memory_limit_bytes)}"

    return (
        Column("ID", "CONTAINER ID", lambda u: u.task_id, truncate_id),
        Column("Container", "CONTAINER", lambda u: u.task_id, truncate_id, default=False),
        Column("Name", "NAME", lambda u: names.find_task_name(u.task_id)),
        Column("CPUPerc", "CPU %", lambda u: _cpu_share(u, before.get(u.task_id))),
        Column("MemUsage", "MEM USAGE / LIMIT", describe_memory),
        Column("MemPerc", "MEM %", lambda u: f"{u.memory_bytes / (u.memory_limit_bytes or 1):.2%}"),
        Column("NetIO", "NET I/O", lambda u: _pair(u.network_received_bytes, u.network_sent_bytes)),
        Column("BlockIO", "BLOCK I/O", lambda u: _pair(u.disk_read_bytes, u.disk_written_bytes)),
        Column("PIDs", "PIDS", lambda u: str(u.pids)),
        Column("Node", "NODE", lambda u: names.find_node_name(u.node_id)),
    )


def _pair(in_bytes: int, out_bytes: int) -> str:
    return f"{human_size(in_bytes, 3)} / {human_size(out_bytes, 3)}"


def _cpu_share(usage: api.TaskUsage, before: api.TaskUsage | None) -> str:
    """Format the CPU usage between two samples. As in Docker, 200% means two full CPUs."""
    past_ns = usage.measured_at_ns - before.measured_at_ns if before is not None else 0
    if before is None or past_ns <= 0:
        return "--"
    return f"{100 * max(usage.cpu_total_ns - before.cpu_total_ns, 0) / past_ns:.2f}%"
