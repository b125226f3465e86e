"""The `swarmctl service update` and `rollback` commands."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import docker_command, was_given
from swarm.cli.framework.errors import CliError, print_warnings
from swarm.cli.framework.flags import docker_bool_option
from swarm.cli.framework.session import Session
from swarm.cli.service import change_flags
from swarm.cli.service.flags import UNSUPPORTED_IN_BOTH, UPDATE, spec_flags
from swarm.cli.service.plan import show_plan
from swarm.cli.service.spec import removals_without_effect, suggest_port_removals, update_spec
from swarm.cli.service.values import counted_from_one, resolve_env
from swarm.cli.service.wait import report_change
from swarm.client.operations.images.digests import pin_new_image
from swarm.client.operations.services import change_service, plan_change, scale_service
from swarm.client.operations.stacks.domains import require_https
from swarm.client.registry_logins import registry_auth


@docker_command(
    "update", usage="[OPTIONS] SERVICE", help="Update a service", unsupported=UNSUPPORTED_IN_BOTH
)
@spec_flags(UPDATE)
@docker_bool_option("--rollback", help="Rollback to previous specification")
@change_flags.waiting_flags
@change_flags.plan_flags
@click.argument("service")
@click.pass_obj
def update(session: Session, service: str, **flags: Any) -> int | None:
    if flags["rollback"]:
        if _given_flags() != {"rollback"}:
            raise CliError("other flags may not be combined with --rollback")
        return _roll_back(session, service, flags)
    flags["env_add"] = resolve_env(flags["env_add"], session.environment)
    if domains := [domain.name for domain in flags["domain_add"]]:
        require_https(session.client, "--domain-add")
    login = partial(registry_auth, session.environment) if flags["with_registry_auth"] else None
    warnings: list[str] = []
    keeps_tasks = False

    def change(spec: api.ServiceSpec) -> api.ServiceSpec:
        nonlocal keeps_tasks
        new = update_spec(spec, flags)
        warnings[:] = [
            f"{removal} removed nothing, because service {service} doesn't have it"
            for removal in removals_without_effect(spec, flags)
        ]
        warnings.extend(suggest_port_removals(spec, flags))
        if flags["image"] and not flags["no_resolve_image"]:
            warnings.extend(pin_new_image(session.client, new, spec, login))
        # An identical spec resumes a paused update, so that update is awaited.
        keeps_tasks = new != spec and new.task == spec.task and new.endpoint == spec.endpoint
        return new

    check_index = flags["check_index"]
    if flags["plan"]:
        planned = plan_change(session.client, service, change, check_index)
        print_warnings(warnings)
        return show_plan(session.client, [planned], flags["format"])
    if _given_flags() == {"replicas"}:
        answer = scale_service(session.client, service, change, check_index)
        report_change(session.client, service, answer, flags, scaling=True)
        return None
    answer = change_service(session.client, service, change, check_index=check_index, login=login)
    print_warnings(warnings)
    report_change(session.client, service, answer, flags, scaling=keeps_tasks, domains=domains)
    return None


def _given_flags() -> set[str]:
    """Return the names of the flags that the user typed to say what should change."""
    ctx = click.get_current_context()
    others = {"service", "detach", "quiet", "wait_timeout", "plan", "check_index", "format"}
    return {name for name in ctx.params if was_given(ctx, name)} - others


def _roll_back(
    session: Session, service: str, flags: Mapping[str, Any], rollback_to: int = 0
) -> int | None:
    client, check_index = session.client, flags["check_index"]
    if flags["plan"]:
        planned = plan_change(client, service, None, check_index, rollback_to)
        return show_plan(client, [planned], flags["format"])
    answer = change_service(client, service, None, rollback_to=rollback_to, check_index=check_index)
    report_change(client, service, answer, flags)
    if not flags["detach"]:
        # This loads the rules for Compose files, which other commands of this module don't need.
        from swarm.client.operations.files.copies import warn_of_skipped

        print_warnings(warn_of_skipped(client, [answer.service.spec], with_kept=True))
    return None


@docker_command(
    "rollback", usage="[OPTIONS] SERVICE", help="Revert changes to a service's configuration"
)
@click.option(
    "--to",
    type=counted_from_one("revision"),
    help="Return to this revision, listed by `swarmctl history service`",
)
@change_flags.waiting_flags
@change_flags.plan_flags
@click.argument("service")
@click.pass_obj
def rollback(session: Session, service: str, to: int | None, **flags: Any) -> int | None:
    return _roll_back(session, service, flags, to or 0)
