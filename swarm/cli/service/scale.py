"""The `swarmctl service scale` command."""

from __future__ import annotations

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.flags import UINT
from swarm.cli.framework.session import Session
from swarm.cli.service import change_flags
from swarm.cli.service.plan import show_plan
from swarm.cli.service.wait import check_stacks_of, show_progress
from swarm.client import SwarmError
from swarm.client.operations.services import plan_change, scale_service, scale_to
from swarm.client.operations.waiting.deployment_monitor import describe_halted_update
from swarm.model.services.autoscaling import warn_of_ignored_count
from swarm.model.services.modes import replicas_of


@docker_command(
    "scale",
    usage="[OPTIONS] SERVICE=REPLICAS [SERVICE=REPLICAS...]",
    help="Scale one or multiple replicated services",
)
@change_flags.detach_flag
@change_flags.wait_timeout_flag
@change_flags.plan_flags
@click.argument("services", nargs=-1, required=True)
@click.pass_obj
def scale(
    session: Session,
    services: tuple[str, ...],
    detach: bool,
    wait_timeout: int | None,
    plan: bool,
    check_index: int | None,
    format: str | None,
) -> int | None:
    wanted, client = _parse_scales(services), session.client
    if plan:
        changes = [
            plan_change(client, name, scale_to(count), check_index) for name, count in wanted
        ]
        for change in changes:
            print_warnings(warn_of_ignored_count(change.update_service.spec))
        return show_plan(client, changes, format)
    change_flags.warn_of_unused_timeout(wait_timeout, detach=detach)
    errors: list[str] = []
    done: list[tuple[str, api.ServiceView]] = []
    for name, replicas in wanted:
        try:
            answer = scale_service(client, name, scale_to(replicas), check_index)
        except SwarmError as error:
            errors.append(f"{name}: {error.message}")
            continue
        done.append((name, answer.service))
        if (count := replicas_of(answer.service.service, answer.service.spec)) == replicas:
            click.echo(f"{name} scaled to {replicas}")
        else:
            click.echo(f"{name} is autoscaled to {count}")
        print_warnings(answer.warnings)
        print_warnings(describe_halted_update(answer.service.service) if detach else ())
    for name, view in () if detach else done:
        try:
            show_progress(client, view, name, timeout_ns=wait_timeout, scaling=True)
        except SwarmError as error:
            errors.append(error.message)
    if errors:
        raise CliError("\n".join(errors))
    if not detach:
        check_stacks_of(client, (view for _, view in done), wait_timeout, quiet=False)
    return None


def _parse_scales(texts: tuple[str, ...]) -> list[tuple[str, int]]:
    """Parse all SERVICE=REPLICAS arguments. Raise CliError if one is invalid."""
    wanted: list[tuple[str, int]] = []
    for text in texts:
        name, equals, number = text.partition("=")
        if not equals:
            raise CliError(
                f"invalid scale specifier '{text}'.\nSee 'swarmctl service scale --help'.\n\n"
                "Usage:  swarmctl service scale SERVICE=REPLICAS [SERVICE=REPLICAS...]\n\n"
                "Scale one or multiple replicated services"
            )
        try:
            wanted.append((name, UINT.convert(number, None, None)))
        except click.BadParameter as error:
            raise CliError(f"{name}: invalid replicas value {number}: {error.message}") from error
    return wanted
