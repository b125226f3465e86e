"""The `swarmctl service ps` command."""

from __future__ import annotations

from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, find_each, print_warnings
from swarm.cli.framework.session import Session
from swarm.cli.service.list import warn_of_quarantine
from swarm.cli.service.tasks import list_tasks, task_flags
from swarm.client.operations.waiting.progress import describe_port_faults


@docker_command(
    "ps", usage="[OPTIONS] SERVICE [SERVICE...]", help="List the tasks of one or more services"
)
@task_flags
@click.argument("services", nargs=-1, required=True)
@click.pass_obj
def ps(session: Session, services: tuple[str, ...], **flags: Any) -> None:
    found, errors = find_each(services, session.client.services.get)
    found = list({view.service.id: view for view in found}.values())
    if found:
        request = api.ListTasksRequest(service_ids=[view.service.id for view in found])
        list_tasks(session.client, request, **flags)
        warn_of_quarantine(found)
        for view in found:
            print_warnings(describe_port_faults(view))
    if errors:
        raise CliError("\n".join(error.reason for error in errors))
