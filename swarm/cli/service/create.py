"""The `swarmctl service create` command."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import click

from swarm import api
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import print_warnings
from swarm.cli.framework.input_files import read_env_files
from swarm.cli.framework.session import Session
from swarm.cli.service.change_flags import plan_flags, waiting_flags
from swarm.cli.service.flags import CREATE, UNSUPPORTED_IN_BOTH, spec_flags
from swarm.cli.service.plan import show_plan
from swarm.cli.service.spec import create_spec
from swarm.cli.service.values import resolve_env
from swarm.cli.service.wait import report_change
from swarm.client.operations.images.digests import pin_images
from swarm.client.operations.names import call_with_name
from swarm.client.operations.stacks.domains import require_https
from swarm.client.registry_logins import registry_auth


@docker_command(
    "create",
    usage="[OPTIONS] IMAGE [COMMAND] [ARG...]",
    help="Create a new service",
    trailing_command=True,
    unsupported=UNSUPPORTED_IN_BOTH,
)
@spec_flags(CREATE)
@waiting_flags
@plan_flags
@click.argument("image")
@click.argument("command", nargs=-1)
@click.pass_obj
def create(session: Session, image: str, command: tuple[str, ...], **flags: Any) -> int | None:
    flags["env"] = read_env_flags(flags, session.environment)
    spec = create_spec(flags, image, command)
    if domains := [domain.name for domain in spec.domains]:
        require_https(session.client, "--domain")
    auth = registry_auth(session.environment, image) if flags["with_registry_auth"] else ""
    if not flags["no_resolve_image"]:
        print_warnings(pin_images(session.client, [spec], {}, lambda _: auth))
    if flags["plan"]:
        # Creating a service needs no --check-index, since a duplicate name is rejected anyway.
        return call_with_name(spec, lambda: _show_creation(session, spec, flags["format"]))
    answer = call_with_name(spec, lambda: session.client.services.create(spec, registry_auth=auth))
    report_change(session.client, answer.service.service.id, answer, flags, domains=domains)
    return None


def _show_creation(session: Session, spec: api.ServiceSpec, format: str | None) -> int:
    change = api.PlannedChange(create_service=api.CreateServiceRequest(spec=spec))
    return show_plan(session.client, [change], format)


def read_env_flags(
    flags: Mapping[str, Any], environment: Mapping[str, str], *, is_raw: bool = True
) -> list[str]:
    """Return the variables from --env-file, followed by those from --env."""
    found = read_env_files(flags["env_file"], environment, is_raw=is_raw)
    return [*map("=".join, found.items()), *resolve_env(flags["env"], environment)]
