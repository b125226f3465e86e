"""The images of a project: the `build`, `pull` and `images` subcommands of `swarmctl compose`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import click

from swarm import api
from swarm.cli.compose.files import ComposeOptions
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings, try_each
from swarm.cli.framework.flags import (
    STRING,
    docker_bool_option,
    format_option,
    ignored_option,
    list_option,
    option_group,
    quiet_option,
)
from swarm.cli.framework.session import Session
from swarm.cli.image.build import parse_build_args, print_build
from swarm.cli.image.group import pull_image
from swarm.cli.output.tables import Column, print_list
from swarm.client import Client
from swarm.client.operations.images import find_image
from swarm.client.operations.service_states import read_states
from swarm.client.operations.stack_builds import build_images, build_stack
from swarm.client.operations.stacks import pulling_services, require_unpulled_images
from swarm.compose.stack import Build, Stack
from swarm.model.docker.image import size_of
from swarm.model.gotemplate import to_json
from swarm.model.images import reference
from swarm.model.services.tasks import task_name
from swarm.model.units import human_size, truncate_id

_COLUMNS = (
    Column("ContainerName", "CONTAINER"),
    Column("Repository", "REPOSITORY"),
    Column("Tag", "TAG"),
    Column("ID", "IMAGE ID", truncate_id),
    Column("Size", "SIZE"),
)

image_flags = option_group(
    docker_bool_option("--build", help="Build images before starting containers"),
    click.option(
        "--pull",
        type=click.Choice(["always", "missing", "policy"]),
        default="policy",
        help='Pull image before running ("always"|"missing")',
    ),
    docker_bool_option("--quiet-build", help="Suppress the build output"),
    ignored_option("--quiet-pull", help="Pull without printing progress information (always on)"),
)


def provide_images(session: Session, stack: Stack, flags: Mapping[str, Any]) -> None:
    """Pull and build a stack's images before it is deployed. Raise SwarmError if that fails."""
    if flags["pull"] == "policy":
        require_unpulled_images(session.client, stack)
    for image in sorted({spec.task.container.image for spec in select_pulled(stack, flags)}):
        pull_image(session, image, quiet=True)
    with print_build(quiet=flags["quiet_build"] or flags["quiet"]) as on_output:
        build_stack(session.client, select_builds(session.client, stack, flags), on_output)


def select_pulled(stack: Stack, flags: Mapping[str, Any]) -> list[api.ServiceSpec]:
    """Return the services whose `--pull` or `pull_policy` is "always".

    Nodes pull the other images themselves if they lack them.
    """
    specs = pulling_services(stack)
    if flags["pull"] == "policy":
        return [s for s in specs if stack.workflows[s.annotations.name].pull_policy == "always"]
    return specs if flags["pull"] == "always" else []


def select_builds(client: Client, stack: Stack, flags: Mapping[str, Any]) -> Stack:
    """Return a stack with the same specs, and with the builds that the flags ask for.

    Without `--build` or `pull_policy: build`, builds are lazy. A service then also keeps an image
    whose context isn't on this machine.
    """
    builds: list[Build] = []
    for one in () if flags.get("no_build") else stack.builds:
        policy = stack.workflows[f"{stack.name}_{one.service}"].pull_policy
        if flags["build"] or policy == "build":
            builds.append(one)
        elif Path(one.context).is_dir() or find_image(client, one.image) is None:
            builds.append(replace(one, is_lazy=True))
        else:
            print_warnings([f"{one.context} is missing, so image {one.image} is used as it is."])
    return replace(stack, builds=builds)


@docker_command(
    "build",
    help="Build or rebuild services",
    unsupported=(
        "--builder", "--check", "--memory", "-m", "--print", "--provenance", "--push", "--sbom",
        "--ssh",
    ),
)  # fmt: skip
@list_option("--build-arg", "build_args", help="Set build-time variables")
@docker_bool_option("--no-cache", help="Do not use cache when building the image")
@click.option(
    "--progress",
    type=STRING,
    expose_value=False,
    help='Set type of progress output (always "plain")',
)
@docker_bool_option("--pull", help="Always attempt to pull a newer version of the image")
@docker_bool_option("--with-dependencies", help="Also build dependencies (transitively)")
@docker_bool_option("--quiet", "-q", help="Suppress the build output")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def build(
    options: ComposeOptions,
    services: tuple[str, ...],
    build_args: tuple[str, ...],
    no_cache: bool,
    pull: bool,
    with_dependencies: bool,
    quiet: bool,
) -> None:
    stack = options.load_stack(services)
    typed = parse_build_args(build_args, options.session.environment)
    builds = [
        replace(b, no_cache=b.no_cache or no_cache, pull=b.pull or pull)
        for b in stack.builds
        if not services or with_dependencies or b.service in services
    ]
    if not builds:
        click.echo("No services to build", err=True)
    with print_build(quiet=quiet) as on_output:
        build_images(options.session.client, builds, on_output, arguments=typed)


@docker_command("pull", help="Pull service images", unsupported=("--policy",))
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
    try:
        try_each(sorted(images - built), partial(pull_image, options.session, quiet=quiet))
    except CliError as error:
        raise CliError(error.message, 0 if ignore_pull_failures else 1) from None


@docker_command("images", help="List images used by the created containers")
@format_option()
@quiet_option()
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def images(
    options: ComposeOptions, services: tuple[str, ...], format: str | None, quiet: bool
) -> None:
    client = options.session.client
    rows: list[dict[str, object]] = []
    for state in read_states(client, options.find_services(services)):
        image_by_task = {v.task.id: v.spec.task.container.image for v in state.task_views}
        described = {image: _describe_image(client, image) for image in {*image_by_task.values()}}
        rows += [
            {"ContainerName": task_name(task), **described[image_by_task[task.id]]}
            for task in state.last_tasks
        ]
    if quiet:
        rows = list({row["ID"]: row for row in rows if row["ID"]}.values())
    if format == "json" and not quiet:
        click.echo(to_json(rows))  # Docker Compose prints one array instead of JSON lines
    else:
        print_list(rows, _COLUMNS, format=format, quiet=quiet, no_trunc=quiet)


def _describe_image(client: Client, name: str) -> dict[str, object]:
    """Return the table cells for an image. Its ID and size are known only if the cluster has it."""
    stored = find_image(client, name)
    repository, _, tag = reference.short_name(name.partition("@")[0]).rpartition(":")
    return {
        "Repository": repository,
        "Tag": tag,
        "ID": stored.image.config_digest if stored else "",
        "Size": human_size(size_of(stored.image), 3) if stored else "N/A",
    }
