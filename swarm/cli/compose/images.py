"""The images of a project: the `build`, `pull` and `images` subcommands of `swarmctl compose`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

import click

from swarm.cli.compose.files import ComposeOptions
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings, try_each
from swarm.cli.framework.flags import (
    docker_bool_option,
    format_option,
    ignored_option,
    list_option,
    option_group,
    quiet_option,
)
from swarm.cli.image.build import parse_build_args, parse_ssh, print_build, progress_flag, ssh_flag
from swarm.cli.image.group import pull_image
from swarm.cli.output.tables import Column, Columns, key_column, print_list
from swarm.client import Client
from swarm.client.operations.images.images import find_image
from swarm.client.operations.services import services_of
from swarm.client.operations.stacks.previews import read_source
from swarm.client.operations.stacks.stack_builds import build_images
from swarm.client.operations.stacks.stack_pulls import is_published, warn_of_replaced_build
from swarm.client.operations.waiting.service_states import read_states
from swarm.client.registry_logins import registry_auth
from swarm.compose.specs.builds import Build
from swarm.model.docker.image import size_of
from swarm.model.gotemplate import to_json
from swarm.model.images import reference
from swarm.model.quantities import human_size
from swarm.model.services.tasks import task_name
from swarm.model.text import truncate_id

_COLUMNS: Columns[Mapping[str, object]] = (
    key_column("ContainerName", "CONTAINER"),
    key_column("Repository", "REPOSITORY"),
    key_column("Tag", "TAG"),
    Column("ID", "IMAGE ID", lambda row: row["ID"], truncate_id),
    key_column("Size", "SIZE"),
)

image_flags = option_group(
    docker_bool_option("--build", help="Build images before starting containers"),
    click.option(
        "--pull",
        type=click.Choice(["always", "missing", "never", "policy"]),
        default="policy",
        help='Pull image before running ("always"|"missing"|"never")',
    ),
    ignored_option("--quiet-build", help="Suppress the build output (always on, unless it fails)"),
    ignored_option("--quiet-pull", help="Pull without printing progress information (always on)"),
)


def read_image_flags(flags: Mapping[str, Any]) -> dict[str, str]:
    """Return the fields of `DeployOptions` for `image_flags` and `--no-build`."""
    build = "never" if flags.get("no_build") else "always" if flags["build"] else "policy"
    return {"build": build, "pull": flags["pull"], "upgrade_hint": "use `--pull always`"}


@docker_command(
    "build",
    help="Build or rebuild services",
    unsupported=(
        "--builder", "--check", "--memory", "-m", "--print", "--provenance", "--push", "--sbom",
    ),
)  # fmt: skip
@list_option("--build-arg", "build_args", help="Set build-time variables")
@docker_bool_option("--no-cache", help="Do not use cache when building the image")
@progress_flag
@docker_bool_option("--pull", help="Always attempt to pull a newer version of the image")
@ssh_flag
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
    ssh: tuple[str, ...],
    with_dependencies: bool,
    quiet: bool,
) -> None:
    client, stack = options.session.client, options.load_stack(services)
    stack = stack.as_preview(read_source(services_of(client, stack.name)))
    typed = parse_build_args(build_args, options.session.environment)
    builds = [
        replace(b, no_cache=b.no_cache or no_cache, pull=b.pull or pull, ssh=b.ssh | parse_ssh(ssh))
        for b in stack.builds
        if not services or with_dependencies or b.service in services
    ]
    if not builds:
        click.echo("No services to build", err=True)
    with print_build(quiet=quiet) as on_output:

        def print_line(text: str) -> None:
            on_output(f"{text}\n")

        build_images(client, builds, print_line, on_output, on_reuse=print_line, arguments=typed)


@docker_command("pull", help="Pull service images", unsupported=("--policy",))
@docker_bool_option("--ignore-buildable", help="Ignore images that can be built")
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
    ignore_buildable: bool,
    ignore_pull_failures: bool,
    include_deps: bool,
    quiet: bool,
) -> None:
    stack = options.load_stack(services)
    client, login = options.session.client, partial(registry_auth, options.session.environment)
    running = services_of(client, stack.name)

    def is_pulled(build: Build) -> bool:
        policy = stack.workflow_of(f"{stack.name}_{build.service}").pull_policy
        may_pull = not ignore_buildable and policy != "never"
        return may_pull and is_published(client, stack.name, build, policy, running, login)

    built = {build.image for build in stack.builds if not is_pulled(build)}
    named = {f"{stack.name}_{service}" for service in services}
    images = {
        spec.task.container.image
        for spec in stack.services
        if not named or include_deps or spec.annotations.name in named
    }
    for image in sorted(images - built):
        print_warnings(warn_of_replaced_build(client, image, running))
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
