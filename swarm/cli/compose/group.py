"""`swarmctl compose`: the commands of `docker compose`, applied to the cluster.

A project is a stack. `compose up` deploys it, `compose down` removes it, and `swarmctl stack` shows
the same services.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

import click

from swarm import api
from swarm.cli.compose.deploy import deploy, services_of, stack_name, wait_for_services
from swarm.cli.compose.down import down
from swarm.cli.compose.exec import exec_
from swarm.cli.compose.files import (
    file_flags,
    find_files,
    print_notes,
    read_name,
    read_project,
    read_stack,
)
from swarm.cli.compose.images import port, pull, version
from swarm.cli.compose.running import finished_services, parse_scale, restart, scale, start, stop
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import (
    LIST,
    STRING,
    docker_bool_option,
    filter_option,
    format_option,
    no_trunc_option,
    parse_filters,
    quiet_option,
)
from swarm.cli.framework.session import Session
from swarm.cli.image.builds import build_images
from swarm.cli.output.names import hostnames, matches_name, natural_key
from swarm.cli.output.tables import Column, print_list
from swarm.cli.service.change_flags import wait_timeout_flag
from swarm.cli.service.logs import log_flags, print_logs
from swarm.cli.service.tasks import print_tasks
from swarm.client import Client, SwarmError
from swarm.client.registry_logins import registry_auth
from swarm.gotemplate import to_json
from swarm.model.stacks import short_name

if TYPE_CHECKING:
    from swarm.compose.project import Project
    from swarm.compose.stack import Stack


@dataclass(frozen=True)
class ComposeOptions:
    """The options given between `compose` and its subcommand."""

    session: Session
    files: tuple[str, ...]
    env_files: tuple[str, ...]
    profiles: tuple[str, ...]
    project_name: str | None
    project_directory: str | None

    def load_project(self, services: Sequence[str] = ()) -> Project:
        """Load the project. `services` limits it to those services and their dependencies."""
        project = read_project(
            self._file_paths(),
            self.session.environment,
            env_files=self.env_files,
            profiles=self.profiles,
            project_folder=self.project_directory or "",
            name=self.project_name or "",
            services=services,
        )
        _check_named(project.name)
        return project

    def load_stack(self, services: Sequence[str] = ()) -> Stack:
        project = self.load_project(services)
        return read_stack(project, project.name)

    @cached_property
    def name(self) -> str:
        """The project name, from -p, COMPOSE_PROJECT_NAME, the Compose file or the folder.

        It is cached, because a file from a pipe can be read only once.
        """
        named = self.project_name or self.session.environment.get("COMPOSE_PROJECT_NAME", "")
        return named or _check_named(
            read_name(
                self._file_paths(),
                self.session.environment,
                env_files=self.env_files,
                project_folder=self.project_directory or "",
            )
        )

    def find_services(self, names: Sequence[str], project: str = "") -> list[api.ServiceView]:
        """Return the project's deployed services, limited to `names` if any are given.

        Pass the name as `project` if the files were already read.
        """
        project = project or self.name
        found = services_of(self.session.client, project)
        wanted = {f"{project}_{name}" for name in names}
        missing = wanted - {view.service.name for view in found}
        if missing:
            raise CliError(f"no such service: {min(missing).removeprefix(project + '_')}")
        return [view for view in found if not wanted or view.service.name in wanted]

    def _file_paths(self) -> Sequence[str]:
        return self.files or find_files(self.session.environment, self.env_files)


def _check_named(project: str) -> str:
    if not project:
        raise CliError("The folder's name can't be used as a project name. Choose a name with -p.")
    return project


@click.group(
    cls=DockerGroup,
    name="compose",
    help="Define and run multi-container applications",
    unsupported=(
        "attach", "commit", "cp", "create", "events", "export", "images", "kill", "pause",
        "publish", "push", "rm", "run", "stats", "top", "unpause", "volumes", "wait", "watch",
        "--all-resources", "--compatibility", "--dry-run", "--parallel=value", "--verbose",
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
def compose(
    ctx: click.Context,
    files: tuple[str, ...],
    env_files: tuple[str, ...],
    profiles: tuple[str, ...],
    project_name: str | None,
    project_directory: str | None,
    ansi: str | None,
    progress: str | None,
) -> None:
    del ansi, progress
    session: Session = ctx.obj
    if not env_files:
        named = session.environment.get("COMPOSE_ENV_FILES", "")
        env_files = tuple(filter(None, named.split(",")))
    ctx.obj = ComposeOptions(session, files, env_files, profiles, project_name, project_directory)


for _verb in (restart, stop, start, scale, down, exec_, pull, port, version):
    compose.add_command(_verb)


@compose.command(
    "up",
    usage="[OPTIONS] [SERVICE...]",
    help="Create and start containers",
    unsupported=(
        "--abort-on-container-exit",
        "--abort-on-container-failure",
        "--always-recreate-deps",
        "--attach=value",
        "--attach-dependencies",
        "--exit-code-from=value",
        "--menu",
        "--no-attach=value",
        "--no-deps",
        "--no-recreate",
        "--no-start",
        "--pull=value",
        "--renew-anon-volumes",
        "-V",
        "--timeout=value",
        "-t=value",
        "--watch",
        "-w",
    ),
)
@docker_bool_option("--detach", "-d", help="Detached mode: Run containers in the background")
@docker_bool_option(
    "--wait", help="Wait for services to be running|healthy. Implies detached mode."
)
@docker_bool_option("--build", help="Build images before starting containers (always on)")
@docker_bool_option(
    "--force-recreate",
    help="Recreate containers even if their configuration and image haven't changed",
)
@docker_bool_option(
    "--remove-orphans", help="Remove containers for services not defined in the Compose file"
)
@docker_bool_option("--no-color", help="Produce monochrome output (always on)")
@docker_bool_option("--no-log-prefix", help="Don't print prefix in logs")
@docker_bool_option("--quiet", "-q", help="Suppress progress output")
@docker_bool_option("--quiet-pull", help="Pull without printing progress information (always on)")
@docker_bool_option("--timestamps", help="Show timestamps")
@docker_bool_option(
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
    chosen: ComposeOptions,
    services: tuple[str, ...],
    detach: bool,
    wait: bool,
    build: bool,
    force_recreate: bool,
    remove_orphans: bool,
    quiet: bool,
    scale: tuple[str, ...],
    wait_timeout: int | None,
    with_registry_auth: bool,
    no_color: bool,
    no_log_prefix: bool,
    quiet_pull: bool,
    timestamps: bool,
    yes: bool,
) -> None:
    del build, no_color, quiet_pull, yes
    stack = chosen.load_stack(services)
    print_notes(stack.notes)
    client = chosen.session.client
    _apply_scales(stack, scale)
    running = services_of(client, stack.name)
    _force_update(stack, finished_services(client, running), set())
    if force_recreate:
        _force_update(stack, running, {f"{stack.name}_{service}" for service in services})
    login = partial(registry_auth, chosen.session.environment) if with_registry_auth else None
    prune = remove_orphans and not services
    names = deploy(client, stack, prune=prune, quiet=quiet, login=login)
    show = partial(_show_logs, client, names, raw=no_log_prefix, timestamps=timestamps)
    stays = not (detach or wait)
    try:
        waited = wait_for_services(client, names, quiet=quiet, timeout=wait_timeout)
    except SwarmError:
        if stays:  # the logs may explain the failure
            show(follow=False)
        raise
    if waited and stays:
        show(follow=True)


@compose.command(
    "build",
    usage="[OPTIONS] [SERVICE...]",
    help="Build or rebuild services",
    unsupported=(
        "--builder=value", "--check", "--memory=value", "-m=value", "--print", "--progress=value",
        "--provenance=value", "--pull", "--push", "--sbom=value", "--ssh=value",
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
    chosen: ComposeOptions,
    services: tuple[str, ...],
    build_args: tuple[str, ...],
    no_cache: bool,
    quiet: bool,
) -> None:
    from swarm.cli.image.build import parse_build_args

    stack = chosen.load_stack(services)
    typed = parse_build_args(build_args, chosen.session.environment)
    builds = [
        replace(b, arguments=b.arguments | typed, no_cache=b.no_cache or no_cache)
        for b in stack.builds
        if not services or b.service in services
    ]
    if not builds:
        click.echo("No services to build", err=True)
    build_images(chosen.session.client, builds, quiet=quiet)


@compose.command(
    "ps",
    usage="[OPTIONS] [SERVICE...]",
    help="List containers",
    unsupported=("--filter=value", "--no-orphans", "--orphans", "--status=value"),
)
@docker_bool_option("--all", "-a", help="Show all stopped containers")
@format_option()
@no_trunc_option()
@quiet_option("Only display task IDs")
@docker_bool_option("--services", "names_only", help="Display services")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def ps(
    chosen: ComposeOptions,
    services: tuple[str, ...],
    all: bool,  # noqa: A002 - the flag's name
    format: str | None,  # noqa: A002
    no_trunc: bool,
    quiet: bool,
    names_only: bool,
) -> None:
    client = chosen.session.client
    found = chosen.find_services(services)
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
    """Return True if the task should be running, hasn't completed, and its node isn't down."""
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
    chosen: ComposeOptions,
    all: bool,  # noqa: A002 - the flag's name
    filter: tuple[str, ...],  # noqa: A002
    format: str | None,  # noqa: A002
    quiet: bool,
) -> None:
    names = parse_filters(filter, ("name",)).get("name", ())
    services = chosen.session.client.services.list()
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


@compose.command(
    "logs",
    usage="[OPTIONS] [SERVICE...]",
    help="View output from containers",
    unsupported=("--index=value",),
)
@log_flags
@docker_bool_option("--no-color", help="Produce monochrome output (always on)")
@docker_bool_option("--no-log-prefix", help="Don't print prefix in logs")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def logs(
    chosen: ComposeOptions,
    services: tuple[str, ...],
    no_color: bool,
    no_log_prefix: bool,
    raw: bool,
    **flags: Any,
) -> None:
    del no_color
    found = chosen.find_services(services)
    if not found:
        raise CliError(f"nothing found in stack: {chosen.name}")
    references = [view.service.id for view in found]
    print_logs(
        chosen.session.client, references, raw=raw or no_log_prefix, until_stopped=True, **flags
    )


@compose.command(
    "config",
    usage="[OPTIONS] [SERVICE...]",
    help="Parse, resolve and render compose file in canonical format",
    unsupported=(
        "--environment", "--hash=value", "--lock-image-digests", "--models", "--networks",
        "--no-consistency", "--no-env-resolution", "--no-interpolate", "--no-normalize",
        "--no-path-resolution", "--output=value", "-o=value", "--profiles",
        "--resolve-image-digests", "--variables",
    ),
)  # fmt: skip
@click.option(
    "--format", type=click.Choice(["yaml", "json"]), default="yaml", help="Format the output"
)
@docker_bool_option("--images", help="Print the image names, one per line")
@docker_bool_option("--quiet", "-q", help="Only validate the configuration, don't print anything")
@docker_bool_option("--services", "names_only", help="Print the service names, one per line")
@docker_bool_option("--volumes", help="Print the volume names, one per line")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def config(
    chosen: ComposeOptions,
    services: tuple[str, ...],
    format: str,  # noqa: A002 - the flag's name
    images: bool,
    quiet: bool,
    names_only: bool,
    volumes: bool,
) -> None:
    from swarm.compose.tree import to_plain
    from swarm.compose.yaml_text import dump

    project = chosen.load_project(services)
    stack = read_stack(project, project.name)
    print_notes(stack.notes)
    if quiet:
        return
    if names_only or images or volumes:
        lines: list[str] = []
        lines += project.services if names_only else ()
        lines += project.volumes if volumes else ()
        lines += dict.fromkeys(s.task.container.image for s in stack.services) if images else ()
        click.echo("".join(f"{line}\n" for line in lines), nl=False)
    elif format == "json":
        click.echo(json.dumps(to_plain(project.tree, "$$"), indent=2, ensure_ascii=False))
    else:
        click.echo(dump(project.tree), nl=False)


def _apply_scales(stack: Stack, wishes: Sequence[str]) -> None:
    by_name = {spec.annotations.name: spec for spec in stack.services}
    for name, replicas in map(parse_scale, wishes):
        spec = by_name.get(f"{stack.name}_{name}")
        if spec is None:
            raise CliError(f"no such service: {name}")
        if not spec.HasField("replicated"):
            raise CliError(f"Service {name} can't be scaled, because its mode is not replicated.")
        spec.replicated.replicas = replicas


def _force_update(stack: Stack, running: Sequence[api.ServiceView], named: set[str]) -> None:
    """Force new tasks for the `named` services, or for all if `named` is empty.

    As in Docker Compose, their dependencies aren't recreated.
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
