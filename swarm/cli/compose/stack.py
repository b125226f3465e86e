"""The `swarmctl stack` group, and its commands that only read from the cluster."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import DockerGroup, LazyCommand
from swarm.cli.framework.flags import filter_option, format_option, parse_filters, quiet_option
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, print_list
from swarm.cli.service.list import print_services
from swarm.cli.service.logs import log_flags, print_logs
from swarm.cli.service.tasks import list_tasks, task_flags
from swarm.client.operations.filters import matcher
from swarm.client.operations.history import summarize_releases
from swarm.client.operations.names import natural_key
from swarm.client.operations.services import require_services, services_of, stack_name
from swarm.model.stacks.releases import name_commit

stack = DockerGroup(
    "stack",
    help="Manage Swarm stacks",
    unsupported=("--orchestrator",),
    lazy=(
        LazyCommand("abort", "service.canary:abort_stack"),
        LazyCommand("config", "compose.stack_config:config"),
        LazyCommand("deploy", "compose.stack_deploy:deploy", aliases=("up",)),
        LazyCommand("diff", "compose.stack_deploy:diff"),
        LazyCommand("history", "compose.releases:history"),
        LazyCommand("promote", "service.canary:promote_stack"),
        LazyCommand("rollback", "compose.releases:rollback"),
        LazyCommand("rm", "compose.stack_deploy:rm", aliases=("remove", "down")),
    ),
)


@stack.command("ls", aliases=("list",), help="List stacks")
@format_option()
@click.pass_obj
def ls(session: Session, format: str | None) -> None:
    services = session.client.services.list()
    counts = Counter(name for view in services if (name := stack_name(view)))
    views_by_stack = defaultdict[str, list[api.ReleaseView]](list)
    for view in session.client.stacks.list_releases():
        views_by_stack[view.release.stack].append(view)

    def describe_serving(name: str) -> str:
        return summarize_releases(views) if (views := views_by_stack[name]) else ""

    def find_commit(name: str) -> str:
        serving = (view for view in views_by_stack[name] if view.is_serving)
        return next((name_commit(view.release.commit) for view in serving), "")

    columns: Columns[str] = (
        Column("Name", "NAME", str),
        Column("Services", "SERVICES", lambda name: str(counts[name])),
        Column("Serving", "SERVING RELEASE", describe_serving).hide_if_empty(counts),
        Column("Commit", "COMMIT", find_commit).hide_if_empty(counts),
        Column("Orchestrator", "ORCHESTRATOR", lambda _: "Swarm", default=False),
    )
    print_list(sorted(counts, key=natural_key), columns, format=format)


@stack.command("services", help="List the services in the stack")
@filter_option()
@format_option()
@quiet_option()
@click.argument("name", metavar="STACK")
@click.pass_obj
def services(
    session: Session, name: str, filter: tuple[str, ...], format: str | None, quiet: bool
) -> None:
    passes = matcher(session.client, "service", parse_filters(filter))
    found = services_of(session.client, name)
    if not found:
        click.echo(f"Nothing found in stack: {name}", err=True)
        return
    print_services([view for view in found if passes(view)], format=format, quiet=quiet)
    for view in found:
        if view.waits_for and not quiet:
            click.echo(f"{view.service.name} waits for {' and '.join(view.waits_for)}", err=True)


@stack.command("ps", help="List the tasks in the stack")
@task_flags
@click.argument("name", metavar="STACK")
@click.pass_obj
def ps(session: Session, name: str, **flags: Any) -> None:
    found = require_services(session.client, name)
    request = api.ListTasksRequest(service_ids=[view.service.id for view in found])
    list_tasks(session.client, request, **flags)


@stack.command("logs", help="Fetch the logs of a stack")
@log_flags
@click.argument("name", metavar="STACK")
@click.pass_obj
def logs(session: Session, name: str, **flags: Any) -> None:
    references = [view.service.id for view in require_services(session.client, name)]
    print_logs(session.client, references, **flags)
