"""`swarmctl compose`: the commands of `docker compose`, applied to the cluster.

A project is a stack. `compose up` deploys it, `compose down` removes it, and `swarmctl stack` shows
the same services.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import click

from swarm import api
from swarm.cli.compose.files import ComposeOptions, file_flags, find_env_files, print_notes
from swarm.cli.container.stats import stats as container_stats
from swarm.cli.events import events as cluster_events
from swarm.cli.framework.command import DockerGroup, LazyCommand
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import (
    STRING,
    docker_bool_option,
    filter_option,
    format_option,
    ignored_option,
    list_option,
    no_trunc_option,
    parse_filters,
    quiet_option,
)
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, key_column, print_list
from swarm.cli.service.logs import log_flags, print_logs
from swarm.cli.service.tasks import COLUMNS, TaskRow, print_tasks
from swarm.cli.volume.group import ls as list_volumes
from swarm.client.operations.filters import matcher
from swarm.client.operations.names import hostnames, natural_key
from swarm.client.operations.services import stack_name
from swarm.client.operations.stacks.stacks import read_stack
from swarm.client.operations.waiting.service_states import ServiceState, read_states
from swarm.compose.tree import as_mapping, to_plain
from swarm.model.docker.container import port_bindings
from swarm.model.gotemplate import to_json
from swarm.model.networks.ports import format_ports
from swarm.model.services.containers import Container
from swarm.model.stacks.stacks import STACK_LABEL
from swarm.version import VERSION

_UNSUPPORTED = (
    "commit", "export", "pause", "publish", "push", "unpause", "watch",
    "--all-resources", "--dry-run", "--parallel", "--verbose",
)  # fmt: skip


@click.group(
    cls=DockerGroup,
    name="compose",
    lazy=(
        LazyCommand("attach", "compose.running:attach"),
        LazyCommand("build", "compose.images:build"),
        LazyCommand("cp", "compose.contents:cp"),
        LazyCommand("create", "compose.up:create"),
        LazyCommand("down", "compose.down:down"),
        LazyCommand("exec", "compose.running:exec_"),
        LazyCommand("images", "compose.images:images"),
        LazyCommand("kill", "compose.stop:kill"),
        LazyCommand("pull", "compose.images:pull"),
        LazyCommand("restart", "compose.start:restart"),
        LazyCommand("rm", "compose.stop:rm"),
        LazyCommand("run", "compose.run:run"),
        LazyCommand("scale", "compose.running:scale"),
        LazyCommand("start", "compose.start:start"),
        LazyCommand("stop", "compose.stop:stop"),
        LazyCommand("top", "compose.contents:top"),
        LazyCommand("up", "compose.up:up"),
        LazyCommand("wait", "compose.running:wait"),
    ),
    help="Define and run multi-container applications",
    unsupported=_UNSUPPORTED,
)
@file_flags("--file", "-f")
@click.option(
    "--ansi", type=STRING, help='Control when to print ANSI control characters (always "never")'
)
@ignored_option("--compatibility", help="Use the `deploy` section of each service (always on)")
@click.option("--progress", type=STRING, help='Set type of progress output (always "auto")')
@click.option("--project-name", "-p", type=STRING, help="Project name")
@click.option("--project-directory", type=STRING, help="Specify an alternate working directory")
@click.pass_context
def compose(ctx: click.Context, env_files: tuple[str, ...], **flags: Any) -> None:
    del flags["ansi"], flags["progress"]
    session: Session = ctx.obj
    env_files = find_env_files(session.environment, env_files)
    ctx.obj = ComposeOptions(session, env_files=env_files, **flags)


@compose.command("ps", help="List containers", unsupported=("--no-orphans", "--orphans"))
@docker_bool_option(
    "--all", "-a", help="Show all stopped containers (including those created by the run command)"
)
@list_option("--filter", help="Filter services by a property (status)")
@format_option()
@no_trunc_option()
@quiet_option("Only display task IDs")
@docker_bool_option("--services", "names_only", help="Display services")
@list_option("--status", help="Filter services by status")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def ps(
    options: ComposeOptions,
    services: tuple[str, ...],
    all: bool,
    filter: tuple[str, ...],
    status: tuple[str, ...],
    names_only: bool,
    **flags: Any,
) -> None:
    client = options.session.client
    filters = parse_filters([*filter, *(f"status={text}" for text in status)])
    passes = matcher(client, "compose container", filters)
    states = read_states(client, options.find_services(services, one_offs=all and not names_only))
    tasks = [
        view
        for state in states
        for view in state.task_views
        if (passes(Container.of_task(view)) if filters else all or _is_active(view))
    ]
    if not names_only:
        state_by_id = {state.view.service.id: state for state in states}
        columns = _list_ps_columns(state_by_id)
        print_tasks(tasks, hostnames(client), no_resolve=False, columns=columns, **flags)
        return
    shown = {view.task.service_id for view in tasks}
    for state in states:
        if state.view.service.id in shown or (all and not filters):
            click.echo(state.short_name)


def _list_ps_columns(state_by_id: Mapping[str, ServiceState]) -> Columns[TaskRow]:
    """Return the columns of tasks, and the fields that scripts read from `docker compose ps`."""

    def state_of(row: TaskRow) -> ServiceState:
        return state_by_id[row.view.task.service_id]

    def list_publishers(row: TaskRow) -> list[dict[str, object]]:
        is_running = row.view.task.status.state == api.TASK_STATE_RUNNING
        return _publishers(state_of(row).view) if is_running else []

    def describe_ports(row: TaskRow) -> object:
        published = format_ports(state_of(row).view.service.ports, "0.0.0.0")  # noqa: S104
        return ", ".join(published) if list_publishers(row) else own_ports.read(row)

    def describe_health(row: TaskRow) -> str:
        container = Container.of_task(row.view)
        return (
            container.health if container.state == "running" and container.health != "none" else ""
        )

    *others, own_ports = COLUMNS
    extra: Columns[TaskRow] = (
        Column("Project", "PROJECT", lambda row: stack_name(state_of(row).view)),
        Column("Service", "SERVICE", lambda row: state_of(row).short_name),
        Column("State", "STATE", lambda row: Container.of_task(row.view).state),
        Column(
            "Status",
            "STATUS",
            lambda row: Container.of_task(row.view).describe_status(time.time_ns()),
        ),
        Column("Health", "HEALTH", describe_health),
        Column("Publishers", "PUBLISHERS", list_publishers),
        Column("ExitCode", "EXIT CODE", lambda row: Container.of_task(row.view).exit_code),
    )
    hidden = (replace(column, default=False) for column in extra)
    return (*others, replace(own_ports, read=describe_ports), *hidden)


def _publishers(view: api.ServiceView) -> list[dict[str, object]]:
    return [
        {
            "URL": address["HostIp"],
            "TargetPort": int(target.partition("/")[0]),
            "PublishedPort": int(address["HostPort"] or 0),
            "Protocol": target.partition("/")[2],
        }
        for target, addresses in port_bindings(view.service.ports).items()
        for address in addresses
    ]


def _is_active(view: api.TaskView) -> bool:
    """Return True if the task should be running and has yet to complete.

    Return False if its node is down.
    """
    task = view.task
    is_wanted = task.desired_state <= api.TASK_STATE_RUNNING and not view.node_down
    return is_wanted and task.status.state != api.TASK_STATE_COMPLETE


@compose.command("ls", help="List running compose projects")
@docker_bool_option("--all", "-a", help="Show all stopped Compose projects")
@filter_option()
@format_option()
@quiet_option("Only display project names")
@click.pass_obj
def ls(
    options: ComposeOptions, all: bool, filter: tuple[str, ...], format: str | None, quiet: bool
) -> None:
    passes = matcher(options.session.client, "project", parse_filters(filter))
    services = options.session.client.services.list()
    running: Counter[str] = Counter()
    for view in services:
        running[stack_name(view)] += view.running_tasks
    rows = [
        {"Name": name, "Status": f"running({running[name]})" if running[name] else "exited"}
        for name in sorted(running, key=natural_key)
        if name and (all or running[name]) and passes(name)
    ]
    if format == "json" and not quiet:
        click.echo(to_json(rows))  # Docker Compose prints one array instead of JSON lines
        return
    columns = (key_column("Name", "NAME"), key_column("Status", "STATUS"))
    print_list(rows, columns, format=format, quiet=quiet, quiet_field="Name")


@compose.command("logs", help="View output from containers", unsupported=("--index",))
@log_flags
@ignored_option("--no-color", help="Produce monochrome output (always on)")
@docker_bool_option("--no-log-prefix", help="Don't print prefix in logs")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def logs(
    options: ComposeOptions, services: tuple[str, ...], no_log_prefix: bool, raw: bool, **flags: Any
) -> None:
    references = [view.service.id for view in options.require_services(services)]
    print_logs(
        options.session.client, references, raw=raw or no_log_prefix, until_stopped=True, **flags
    )


@compose.command(
    "config",
    help="Parse, resolve and render compose file in canonical format",
    unsupported=(
        "--environment", "--hash", "--lock-image-digests", "--models",
        "--no-consistency", "--no-env-resolution", "--no-interpolate", "--no-normalize",
        "--no-path-resolution", "--output", "-o", "--profiles",
        "--resolve-image-digests", "--variables",
    ),
)  # fmt: skip
@click.option(
    "--format", type=click.Choice(["yaml", "json"]), default="yaml", help="Format the output"
)
@docker_bool_option("--images", help="Print the image names, one per line")
@docker_bool_option("--networks", help="Print the network names, one per line")
@docker_bool_option("--quiet", "-q", help="Only validate the configuration, don't print anything")
@docker_bool_option("--services", "names_only", help="Print the service names, one per line")
@docker_bool_option("--volumes", help="Print the volume names, one per line")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def config(
    options: ComposeOptions,
    services: tuple[str, ...],
    format: str,
    images: bool,
    networks: bool,
    quiet: bool,
    names_only: bool,
    volumes: bool,
) -> None:
    from swarm.compose.yaml_output import dump

    project = options.load_project(services)
    stack = read_stack(project, project.name)
    print_notes(stack.notes)
    if quiet:
        return
    if names_only or images or networks or volumes:
        lines: list[str] = []
        lines += project.services if names_only else ()
        lines += project.networks if networks else ()
        lines += as_mapping(project.tree.get("volumes"), "volumes").entries if volumes else ()
        lines += dict.fromkeys(s.task.container.image for s in stack.services) if images else ()
        click.echo("".join(f"{line}\n" for line in lines), nl=False)
    elif format == "json":
        click.echo(json.dumps(to_plain(project.tree, "$$"), indent=2, ensure_ascii=False))
    else:
        click.echo(dump(project.tree), nl=False)


@compose.command("port", help="Print the public port for a port binding", unsupported=("--index",))
@click.option("--protocol", type=STRING, default="tcp", help="tcp or udp")
@click.argument("service", metavar="SERVICE")
@click.argument("private_port", metavar="PRIVATE_PORT")
@click.pass_obj
def port(options: ComposeOptions, service: str, private_port: str, protocol: str) -> None:
    (view,) = options.find_services([service])
    found = port_bindings(view.service.ports).get(f"{private_port}/{protocol}")
    if found is None:
        raise CliError(f"no port {private_port}/{protocol} for {view.service.name}")
    click.echo(f"{found[0]['HostIp']}:{found[0]['HostPort']}")


@compose.command("events", help="Receive real time events from containers")
@docker_bool_option("--json", "as_json", help="Output events as a stream of json objects")
@click.option("--since", type=STRING, help="Show all events created since timestamp")
@click.option("--until", type=STRING, help="Stream events until this timestamp")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_context
def events(ctx: click.Context, services: tuple[str, ...], as_json: bool, **flags: Any) -> None:
    options: ComposeOptions = ctx.obj
    filters = [f"service={view.service.name}" for view in options.require_services(services)]
    ctx.obj = options.session
    ctx.invoke(cluster_events, filter=filters, format="json" if as_json else None, **flags)


@compose.command(
    "stats",
    help="Display a live stream of container(s) resource usage statistics",
    unsupported=("--all", "-a"),
)
@format_option()
@docker_bool_option("--no-stream", help="Disable streaming stats and only pull the first result")
@no_trunc_option()
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_context
def stats(ctx: click.Context, services: tuple[str, ...], **flags: Any) -> None:
    options: ComposeOptions = ctx.obj
    references = [view.service.id for view in options.require_services(services)]
    ctx.obj = options.session
    ctx.invoke(container_stats, references=references, **flags)


@compose.command("volumes", help="List volumes")
@format_option()
@quiet_option("Only display volume names")
@click.pass_context
def volumes(ctx: click.Context, **flags: Any) -> None:
    options: ComposeOptions = ctx.obj
    ctx.obj = options.session
    ctx.invoke(list_volumes, filter=[f"label={STACK_LABEL}={options.name}"], **flags)


@compose.command("version", help="Show the version information")
@docker_bool_option("--short", help="Show only the version number")
def version(short: bool) -> None:
    click.echo(VERSION if short else f"swarmctl compose version {VERSION}")
