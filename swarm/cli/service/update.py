"""The `swarmctl service update`, `rollback`, `scale` and `rm` commands."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import DockerCommand, was_given
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.flags import UINT, Value, docker_bool_option
from swarm.cli.framework.session import Session
from swarm.cli.framework.verbs import remove_command
from swarm.cli.service import change_flags
from swarm.cli.service.flags import UNSUPPORTED_IN_BOTH, UPDATE, spec_flags
from swarm.cli.service.resolve import pin_new_image
from swarm.cli.service.spec import removals_without_effect, update_spec, with_replicas
from swarm.cli.service.values import resolve_env
from swarm.cli.service.wait import wait_for_service
from swarm.client import Client, SwarmError
from swarm.client.connection import retry_on_conflict
from swarm.client.registry_logins import registry_auth

_NOT_SCALABLE = "scale can only be used with replicated or replicated-job mode"

Change = Callable[[api.ServiceSpec], api.ServiceSpec]


def change_service(
    client: Client,
    reference: str,
    change: Change | None,
    *,
    rollback_to: int = 0,
    check_index: int | None = None,
    login: Callable[[str], str] | None = None,
) -> api.UpdateServiceResponse:
    """Read, change and write a service's spec, retrying on a version conflict.

    If `change` is None, roll back to revision `rollback_to`, or to the previous spec if that is 0.
    `login` returns the registry credentials to send for an image. Raise CliError on failure.
    """

    def try_update() -> api.UpdateServiceResponse:
        request = _build_request(client, reference, change, rollback_to, check_index)
        if login is not None:
            request.registry_auth = login(request.spec.task.container.image)
        return client.services.update(request)

    return retry_on_conflict(try_update)


def _build_request(
    client: Client, reference: str, change: Change | None, rollback_to: int, check_index: int | None
) -> api.UpdateServiceRequest:
    """Fetch the service's current spec and build the update request from it."""
    found = client.services.get(reference)
    return api.UpdateServiceRequest(
        service_id=found.service.id,
        version=found.service.meta.version,
        spec=None if change is None else change(found.spec),
        rollback=change is None,
        rollback_to=rollback_to,
        check_index=check_index,
    )


def _plan_change(
    client: Client,
    reference: str,
    change: Change | None,
    check_index: int | None,
    rollback_to: int = 0,
) -> api.PlannedChange:
    request = _build_request(client, reference, change, rollback_to, check_index)
    return api.PlannedChange(update_service=request)


def _parse_revision(text: str) -> int:
    number = UINT.convert(text, None, None)
    if not number:
        raise ValueError("revisions are counted from 1")
    return number


@click.command(
    "update",
    cls=DockerCommand,
    usage="[OPTIONS] SERVICE",
    help="Update a service",
    unsupported=UNSUPPORTED_IN_BOTH,
)
@spec_flags(UPDATE)
@docker_bool_option("--rollback", help="Rollback to previous specification")
@change_flags.waiting_flags
@change_flags.plan_flags
@click.argument("service")
@click.pass_obj
def update(session: Session, service: str, **flags: Any) -> int | None:
    change_flags.check_format(flags["plan"], flags["format"])
    if flags["rollback"]:
        _check_rollback_flags(click.get_current_context())
        return _roll_back(session, service, flags)
    flags["env_add"] = resolve_env(flags["env_add"], session.environment)
    login = partial(registry_auth, session.environment) if flags["with_registry_auth"] else None
    warnings: list[str] = []

    def change(spec: api.ServiceSpec) -> api.ServiceSpec:
        new = update_spec(spec, flags)
        warnings[:] = [
            f"{removal} removed nothing, because service {service} doesn't have it"
            for removal in removals_without_effect(spec, flags)
        ]
        if flags["image"] and not flags["no_resolve_image"]:
            warnings.extend(pin_new_image(session.client, new, spec, login))
        return new

    check_index = flags["check_index"]
    if flags["plan"]:
        planned = _plan_change(session.client, service, change, check_index)
        _print_warnings(warnings)
        return _show_plan(session.client, [planned], flags["format"])
    answer = change_service(session.client, service, change, check_index=check_index, login=login)
    _print_warnings(warnings)
    _report_update(session.client, service, answer, flags)
    return None


def _show_plan(client: Client, changes: Sequence[api.PlannedChange], format: str | None) -> int:
    # Only --plan needs this module, and its imports are slow.
    from swarm.cli.service.plan import show_plan

    return show_plan(client, changes, format)


def _print_warnings(warnings: Sequence[str]) -> None:
    for warning in warnings:
        click.echo(f"warning: {warning}", err=True)


def _report_update(
    client: Client,
    service: str,
    answer: api.UpdateServiceResponse,
    flags: Mapping[str, Any],
    *,
    rollback_requested: bool = False,
) -> None:
    """Print the manager's warnings, then wait for the service unless --detach is given."""
    _print_warnings(answer.warnings)
    click.echo(service)
    if not flags["detach"]:
        wait_for_service(
            client,
            answer.service.service.id,
            service,
            quiet=flags["quiet"],
            timeout_s=change_flags.seconds(flags["wait_timeout"]),
            rollback_requested=rollback_requested,
        )


_ROLLBACK_FLAGS = ("rollback", "detach", "quiet", "wait_timeout", "plan", "check_index", "format")


def _check_rollback_flags(ctx: click.Context) -> None:
    """Raise CliError if --rollback is combined with flags that change the spec."""
    typed = {name for name in ctx.params if was_given(ctx, name)}
    if typed - {*_ROLLBACK_FLAGS, "service"}:
        raise CliError("other flags may not be combined with --rollback")


def _roll_back(
    session: Session, service: str, flags: Mapping[str, Any], rollback_to: int = 0
) -> int | None:
    client, check_index = session.client, flags["check_index"]
    if flags["plan"]:
        planned = _plan_change(client, service, None, check_index, rollback_to)
        return _show_plan(client, [planned], flags["format"])
    answer = change_service(client, service, None, rollback_to=rollback_to, check_index=check_index)
    _report_update(client, service, answer, flags, rollback_requested=True)
    return None


@click.command(
    "rollback",
    cls=DockerCommand,
    usage="[OPTIONS] SERVICE",
    help="Revert changes to a service's configuration",
)
@click.option(
    "--to",
    type=Value("uint", _parse_revision),
    help="Return to this revision, listed by `swarmctl history service`",
)
@change_flags.waiting_flags
@change_flags.plan_flags
@click.argument("service")
@click.pass_obj
def rollback(session: Session, service: str, to: int | None, **flags: Any) -> int | None:
    change_flags.check_format(flags["plan"], flags["format"])
    return _roll_back(session, service, flags, to or 0)


@click.command(
    "scale",
    cls=DockerCommand,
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
    change_flags.check_format(plan, format)
    wanted = _parse_scales(services)
    if plan:
        client = session.client
        changes = [
            _plan_change(client, name, scale_to(count), check_index) for name, count in wanted
        ]
        return _show_plan(client, changes, format)
    errors: list[str] = []
    done: list[tuple[str, str]] = []
    for name, replicas in wanted:
        try:
            answer = change_service(
                session.client, name, scale_to(replicas), check_index=check_index
            )
        except SwarmError as error:
            errors.append(f"{name}: {error.message}")
            continue
        done.append((name, answer.service.service.id))
        click.echo(f"{name} scaled to {replicas}")
    for name, service_id in () if detach else done:
        try:
            if not wait_for_service(
                session.client, service_id, name, timeout_s=change_flags.seconds(wait_timeout)
            ):
                break
        except SwarmError as error:
            errors.append(error.message)
    if errors:
        raise CliError("\n".join(errors))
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


def scale_to(replicas: int, refusal: str = _NOT_SCALABLE) -> Change:
    """Return a function that sets the number of replicas in a spec.

    `refusal` is the error message for a global service, with {} in place of its name.
    """

    def change(spec: api.ServiceSpec) -> api.ServiceSpec:
        try:
            return with_replicas(spec, replicas)
        except CliError as error:
            raise CliError(refusal.format(spec.annotations.name)) from error

    return change


rm = remove_command("service", lambda client, name: client.services.remove(name))
