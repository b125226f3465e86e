"""`swarmctl compose`: the commands of `docker compose`, applied to the cluster.

A project is a stack. `compose up` deploys it, `compose down` removes it, and `swarmctl stack` shows
the same services.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from swarm import api
from swarm.cli.compose.deploy import (
    build_images,
    deploy,
    services_of,
    stack_name,
    wait_for_services,
)
from swarm.cli.compose.down import down
from swarm.cli.compose.files import ComposeOptions, file_flags, print_notes, read_stack
from swarm.cli.compose.running import (
    exec_,
    finished_services,
    parse_scale,
    restart,
    scale,
    start,
    stop,
)
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import (
    LIST,
    STRING,
    docker_bool_option,
    filter_option,
    format_option,
    ignored_option,
    no_trunc_option,
    parse_filters,
    quiet_option,
)
from swarm.cli.framework.session import Session
from swarm.cli.image.group import pull_image
from swarm.cli.output.names import hostnames, matches_name, natural_key
from swarm.cli.output.tables import Column, print_list
from swarm.cli.service.change_flags import wait_timeout_flag
from swarm.cli.service.logs import log_flags, print_logs
from swarm.cli.service.tasks import print_tasks
from swarm.client import Client, SwarmError
from swarm.client.registry_logins import registry_auth
from swarm.gotemplate import to_json
from swarm.model.docker.container import published_ports
from swarm.model.stacks import short_name

if TYPE_CHECKING:
    from swarm.compose.stack import Stack


@click.group(
    cls=DockerGroup,
    name="compose",
    commands=[restart, stop, start, scale, down, exec_],
    help="Define and run multi-container applications",
    unsupported=(
        "attach", "commit", "cp", "create", "events", "export", "images", "kill", "pause",
        "publish", "push", "rm", "run", "stats", "top", "unpause", "volumes", "wait", "watch",
        "--all-resources", "--compatibility", "--dry-run", "--parallel", "--verbose",
    ),
)  # fmt: skip
@file_flags("--file", "-f")
@click.option(
    "--ansi", type=STRING, help='Control when to print ANSI control characters (always "never")'
)
@click.option("--progress", type=STRING, help='Set type of progress output (always "auto")')
@click.option("--project-name", "-p", type=STRING, help="Project name")
@click.option("--project-directory", type=STRING, help="Specify an alternate working directory")
@click.pass_context
def compose(ctx: click.Context, env_files: tuple[str, ...], **flags: Any) -> None:
    del flags["ansi"], flags["progress"]
    session: Session = ctx.obj
    if not env_files:
        named = session.environment.get("COMPOSE_ENV_FILES", "")
        env_files = tuple(filter(None, named.split(",")))
    ctx.obj = ComposeOptions(session, env_files=env_files, **flags)


@compose.command(
    "up",
    help="Create and start containers",
    unsupported=(
        "--abort-on-container-exit", "--abort-on-container-failure", "--always-recreate-deps",
        "--attach", "--attach-dependencies", "--exit-code-from", "--menu", "--no-attach",
        "--no-deps", "--no-recreate", "--no-start", "--pull", "--renew-anon-volumes", "-V",
        "--timeout", "-t", "--watch", "-w",
    ),
)  # fmt: skip
@docker_bool_option("--detach", "-d", help="Detached mode: Run containers in the background")
@docker_bool_option(
    "--wait", help="Wait for services to be running|healthy. Implies detached mode."
)
@ignored_option("--build", help="Build images before starting containers (always on)")
@docker_bool_option(
    "--force-recreate",
    help="Recreate containers even if their configuration and image haven't changed",
)
@docker_bool_option(
    "--remove-orphans", help="Remove containers for services not defined in the Compose file"
)
@ignored_option("--no-color", help="Produce monochrome output (always on)")
@docker_bool_option("--no-log-prefix", help="Don't print prefix in logs")
@docker_bool_option("--quiet", "-q", help="Suppress progress output")
@ignored_option("--quiet-pull", help="Pull without printing progress information (always on)")
@docker_bool_option("--timestamps", help="Show timestamps")
@ignored_option(
    "--yes",
    "-y",
    help='Assume "yes" as answer to all prompts and run non-interactively (always on)',
)
@click.option(
    "--scale",
    type=LIST,
    multiple=True,
    help="Scale SERVICE to NUM instances. Overrides the `scale` setting in the Compose file if"
    " present.",
)
@wait_timeout_flag
@docker_bool_option(
    "--with-registry-auth", help="Send registry authentication details to swarm agents"
)
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def up(
    options: ComposeOptions,
    services: tuple[str, ...],
    detach: bool,
    wait: bool,
    force_recreate: bool,
    remove_orphans: bool,
    quiet: bool,
    scale: tuple[str, ...],
    wait_timeout: int | None,
    with_registry_auth: bool,
    no_log_prefix: bool,
    timestamps: bool,
) -> None:
    stack = options.load_stack(services)
    print_notes(stack.notes)
    client = options.session.client
    _apply_scales(stack, scale)
    running = services_of(client, stack.name)
    _force_update(stack, finished_services(client, running), set())
    if force_recreate:
        _force_update(stack, running, {f"{stack.name}_{service}" for service in services})
    login = partial(registry_auth, options.session.environment) if with_registry_auth else None
    prune = remove_orphans and not services
    names = deploy(client, stack, prune=prune, quiet=quiet, login=login)
    show = partial(_show_logs, client, names, raw=no_log_prefix, timestamps=timestamps)
    is_attached = not (detach or wait)
    try:
        waited = wait_for_services(client, names, quiet=quiet, timeout=wait_timeout)
    except SwarmError:
        if is_attached:  # The logs may show why the services failed to start.
            show(follow=False)
        raise
    if waited and is_attached:
        show(follow=True)


@compose.command(
    "build",
    help="Build or rebuild services",
    unsupported=(
        "--builder", "--check", "--memory", "-m", "--print", "--progress",
        "--provenance", "--pull", "--push", "--sbom", "--ssh",
        "--with-dependencies",
    ),
)  # fmt: skip
@click.option(
    "--build-arg", "build_args", type=LIST, multiple=True, help="Set build-time variables"
)
@docker_bool_option("--no-cache", help="Do not use cache when building the image")
@docker_bool_option("--quiet", "-q", help="Suppress the build output")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def build(
    options: ComposeOptions,
    services: tuple[str, ...],
    build_args: tuple[str, ...],
    no_cache: bool,
    quiet: bool,
) -> None:
    from swarm.cli.image.build import parse_build_args

    stack = options.load_stack(services)
    typed = parse_build_args(build_args, options.session.environment)
    builds = [
        replace(b, arguments=b.arguments | typed, no_cache=b.no_cache or no_cache)
        for b in stack.builds
        if not services or b.service in services
    ]
    if not builds:
        click.echo("No services to build", err=True)
    build_images(options.session.client, builds, quiet=quiet)


@compose.command(
    "ps", help="List containers", unsupported=("--filter", "--no-orphans", "--orphans", "--status")
)
@docker_bool_option("--all", "-a", help="Show all stopped containers")
@format_option()
@no_trunc_option()
@quiet_option("Only display task IDs")
@docker_bool_option("--services", "names_only", help="Display services")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def ps(
    options: ComposeOptions,
    services: tuple[str, ...],
    all: bool,
    format: str | None,
    no_trunc: bool,
    quiet: bool,
    names_only: bool,
) -> None:
    client = options.session.client
    found = options.find_services(services)
    if names_only:
        for view in found:
            click.echo(short_name(stack_name(view), view.service.name))
        return
    # An empty filter would match all tasks.
    tasks = client.tasks.list(service_ids=[view.service.id for view in found]) if found else ()
    print_tasks(
        [view for view in tasks if all or _is_active(view)],
        hostnames(client),
        filters={},
        format=format,
        quiet=quiet,
        no_trunc=no_trunc,
        no_resolve=False,
    )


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
    names = parse_filters(filter, ("name",)).get("name", ())
    services = options.session.client.services.list()
    running: Counter[str] = Counter()
    for view in services:
        running[stack_name(view)] += view.running_tasks
    rows = [
        {"Name": name, "Status": f"running({running[name]})" if running[name] else "exited"}
        for name in sorted(running, key=natural_key)
        if name
        and (all or running[name])
        and (not names or any(matches_name(name, text) for text in names))
    ]
    if format == "json" and not quiet:
        click.echo(to_json(rows))  # Docker Compose prints one array instead of JSON lines
        return
    columns = (Column("Name", "NAME"), Column("Status", "STATUS"))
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
    found = options.find_services(services)
    if not found:
        raise CliError(f"nothing found in stack: {options.name}")
    references = [view.service.id for view in found]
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
    from swarm.compose.tree import to_plain
    from swarm.compose.yaml_text import dump

    project = options.load_project(services)
    stack = read_stack(project, project.name)
    print_notes(stack.notes)
    if quiet:
        return
    if names_only or images or networks or volumes:
        lines: list[str] = []
        lines += project.services if names_only else ()
        lines += project.networks if networks else ()
        lines += project.volumes if volumes else ()
        lines += dict.fromkeys(s.task.container.image for s in stack.services) if images else ()
        click.echo("".join(f"{line}\n" for line in lines), nl=False)
    elif format == "json":
        click.echo(json.dumps(to_plain(project.tree, "$$"), indent=2, ensure_ascii=False))
    else:
        click.echo(dump(project.tree), nl=False)


def _apply_scales(stack: Stack, scales: Sequence[str]) -> None:
    by_name = {spec.annotations.name: spec for spec in stack.services}
    for name, replicas in map(parse_scale, scales):
        spec = by_name.get(f"{stack.name}_{name}")
        if spec is None:
            raise CliError(f"no such service: {name}")
        if not spec.HasField("replicated"):
            raise CliError(f"Service {name} can't be scaled, because its mode is not replicated.")
        spec.replicated.replicas = replicas


def _force_update(stack: Stack, running: Sequence[api.ServiceView], named: set[str]) -> None:
    """Force the services in `named` to be recreated, or all services if it is empty.

    As in Docker Compose, dependencies aren't recreated.
    """
    before: dict[str, api.ServiceSpec] = {view.service.name: view.spec for view in running}
    for spec in stack.services:
        old = before.get(spec.annotations.name)
        if old is not None and (not named or spec.annotations.name in named):
            spec.task.force_update = old.task.force_update + 1


def _show_logs(
    client: Client, names: Sequence[str], *, follow: bool, raw: bool, timestamps: bool
) -> None:
    """Print the services' logs.

    With `follow`, continue until the services stop. Ctrl-C stops the output and leaves the services
    running.
    """
    try:
        print_logs(
            client,
            names,
            details=False,
            follow=follow,
            no_resolve=False,
            no_task_ids=True,
            no_trunc=False,
            raw=raw,
            since=None,
            until=None,
            tail="all",
            timestamps=timestamps,
            until_stopped=True,
        )
    except KeyboardInterrupt:
        click.echo(
            "The services keep running. See them with `swarmctl compose ps`, or remove them "
            "with `swarmctl compose down`."
        )


@compose.command("pull", help="Pull service images", unsupported=("--policy",))
@ignored_option("--ignore-buildable", help="Ignore images that can be built (always on)")
@docker_bool_option(
    "--ignore-pull-failures", help="Pull what it can and ignores images with pull failures"
)
@docker_bool_option("--include-deps", help="Also pull services declared as dependencies")
@docker_bool_option("--quiet", "-q", help="Pull without printing progress information")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def pull(
    options: ComposeOptions,
    services: tuple[str, ...],
    ignore_pull_failures: bool,
    include_deps: bool,
    quiet: bool,
) -> None:
    stack = options.load_stack(services)
    built = {build.image for build in stack.builds}
    named = {f"{stack.name}_{service}" for service in services}
    images = {
        spec.task.container.image
        for spec in stack.services
        if not named or include_deps or spec.annotations.name in named
    }
    errors: list[str] = []
    for image in sorted(images - built):
        try:
            pull_image(options.session, image, quiet=quiet)
        except SwarmError as error:
            errors.append(error.message)
    if errors:
        raise CliError("\n".join(errors), 0 if ignore_pull_failures else 1)


@compose.command("port", help="Print the public port for a port binding", unsupported=("--index",))
@click.option("--protocol", type=STRING, default="tcp", help="tcp or udp")
@click.argument("service", metavar="SERVICE")
@click.argument("private_port", metavar="PRIVATE_PORT")
@click.pass_obj
def port(options: ComposeOptions, service: str, private_port: str, protocol: str) -> None:
    (view,) = options.find_services([service])
    found = published_ports(view).get(f"{private_port}/{protocol}")
    if found is None:
        raise CliError(f"no port {private_port}/{protocol} for {view.service.name}")
    click.echo(f"{found[0]['HostIp']}:{found[0]['HostPort']}")


@compose.command("version", help="Show the version information")
@docker_bool_option("--short", help="Show only the version number")
def version(short: bool) -> None:
    from swarm.version import VERSION

    click.echo(VERSION if short else f"swarmctl compose version {VERSION}")
