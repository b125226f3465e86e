"""The `swarmctl task` commands, which list and inspect the tasks of all services."""

from __future__ import annotations

from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.session import Session
from swarm.cli.framework.verbs import inspect_command
from swarm.cli.service.tasks import list_tasks, task_flags
from swarm.model.docker.task import task_to_json

task = DockerGroup("task", help="Manage Swarm tasks")


@task.command("ls", aliases=("list",), help="List tasks")
@task_flags
@click.pass_obj
def ls(session: Session, **flags: Any) -> None:
    list_tasks(session.client, api.ListTasksRequest(), **flags)


task.add_command(inspect_command("task", lambda client, name: task_to_json(client.tasks.get(name))))
