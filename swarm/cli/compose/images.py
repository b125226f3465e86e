"""The `pull`, `port` and `version` subcommands of `swarmctl compose`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from swarm.cli.framework.command import DockerCommand
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import STRING, docker_bool_option
from swarm.cli.image.group import pull_image
from swarm.client import SwarmError
from swarm.model.docker.container import published_ports

if TYPE_CHECKING:
    from swarm.cli.compose.group import ComposeOptions


@click.command(
    "pull",
    cls=DockerCommand,
    usage="[OPTIONS] [SERVICE...]",
    help="Pull service images",
    unsupported=("--policy=value",),
)
@docker_bool_option("--ignore-buildable", help="Ignore images that can be built (always on)")
@docker_bool_option(
    "--ignore-pull-failures", help="Pull what it can and ignores images with pull failures"
)
@docker_bool_option("--include-deps", help="Also pull services declared as dependencies")
@docker_bool_option("--quiet", "-q", help="Pull without printing progress information")
@click.argument("services", metavar="SERVICE", nargs=-1)
@click.pass_obj
def pull(
    chosen: ComposeOptions,
    services: tuple[str, ...],
    ignore_buildable: bool,
    ignore_pull_failures: bool,
    include_deps: bool,
    quiet: bool,
) -> None:
    del ignore_buildable
    stack = chosen.load_stack(services)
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
            pull_image(chosen.session, image, quiet=quiet)
        except SwarmError as error:
            errors.append(error.message)
    if errors:
        raise CliError("\n".join(errors), 0 if ignore_pull_failures else 1)


@click.command(
    "port",
    cls=DockerCommand,
    usage="[OPTIONS] SERVICE PRIVATE_PORT",
    help="Print the public port for a port binding",
    unsupported=("--index=value",),
)
@click.option("--protocol", type=STRING, default="tcp", help="tcp or udp")
@click.argument("service", metavar="SERVICE")
@click.argument("private_port", metavar="PRIVATE_PORT")
@click.pass_obj
def port(chosen: ComposeOptions, service: str, private_port: str, protocol: str) -> None:
    (view,) = chosen.find_services([service])
    found = published_ports(view).get(f"{private_port}/{protocol}")
    if found is None:
        raise CliError(f"no port {private_port}/{protocol} for {view.service.name}")
    click.echo(f"{found[0]['HostIp']}:{found[0]['HostPort']}")


@click.command("version", cls=DockerCommand, help="Show the version information")
@docker_bool_option("--short", help="Show only the version number")
def version(short: bool) -> None:
    from swarm.cli.cluster.system import program_version

    click.echo(program_version() if short else f"swarmctl compose version {program_version()}")
