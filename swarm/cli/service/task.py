"""The `swarmctl task` commands, which list and inspect the tasks of all services."""

from __future__ import annotations

from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import find_each
from swarm.cli.framework.flags import inspect_format_option
from swarm.cli.framework.session import Session
from swarm.cli.output.inspect import print_inspect
from swarm.cli.service.tasks import list_tasks, task_flags
from swarm.model.docker.json_values import Json
from swarm.model.docker.task import task_to_json


@click.group(cls=DockerGroup, name="task", help="Manage Swarm tasks")
def task() -> None:
    pass


@task.command("ls", aliases=("list",), help="List tasks")
@task_flags
@click.pass_obj
def ls(session: Session, **flags: Any) -> None:
    list_tasks(session.client, api.ListTasksRequest(), **flags)


@task.command(
    "inspect",
    usage="[OPTIONS] TASK [TASK...]",
    help="Display detailed information on one or more tasks",
)
@inspect_format_option()
@click.argument("tasks", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, tasks: tuple[str, ...], format: str | None) -> None:  # noqa: A002
    def get(reference: str) -> Json:
        return task_to_json(session.client.tasks.get(reference))

    objects, errors = find_each(tasks, get)
    print_inspect(objects, errors, format=format)
