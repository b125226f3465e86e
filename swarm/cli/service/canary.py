"""The `promote` and `abort` commands of `swarmctl service` and `swarmctl stack`."""

from __future__ import annotations

from typing import Any

import click

from swarm import api
from swarm.cli.compose.deploy import DeploymentDisplay
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import print_warnings
from swarm.cli.framework.session import Session
from swarm.cli.service import change_flags
from swarm.cli.service.plan import show_plan
from swarm.cli.service.wait import check_stacks_of, show_progress


def _make_command(verb: str, noun: str, help: str) -> click.Command:
    @docker_command(verb, help=help)
    @change_flags.waiting_flags
    @change_flags.plan_flags
    @click.argument(noun)
    @click.pass_obj
    def command(session: Session, **flags: Any) -> int | None:
        request = api.EndCanariesRequest(
            promote=verb == "promote", check_index=flags["check_index"], **{noun: flags[noun]}
        )
        return _end_canaries(session, request, flags)

    return command


promote = _make_command("promote", "service", "Continue an update that waits at its canary")
abort = _make_command("abort", "service", "Return a service's canary to the old version")
promote_stack = _make_command(
    "promote", "stack", "Continue all updates of a stack that wait at a canary"
)
abort_stack = _make_command("abort", "stack", "Undo a stack's release that waits at a canary")


def _end_canaries(
    session: Session, request: api.EndCanariesRequest, flags: dict[str, Any]
) -> int | None:
    client, quiet, timeout_ns = session.client, flags["quiet"], flags["wait_timeout"]
    if flags["plan"]:
        return show_plan(client, [api.PlannedChange(end_canaries=request)], flags["format"])
    display = DeploymentDisplay(client, request.stack, quiet=quiet)
    answer = client.cluster.end_canaries(request)
    if request.service:
        click.echo(request.service)
    else:
        display.print_changes(answer.changes)
    for note in answer.notes:
        click.echo(note, err=True)
    print_warnings(answer.warnings)
    change_flags.warn_of_unused_timeout(timeout_ns, detach=flags["detach"])
    if flags["detach"]:
        return None
    if request.service:
        view = client.services.get(request.service)
        show_progress(client, view, request.service, quiet=quiet, timeout_ns=timeout_ns)
        check_stacks_of(client, [view], timeout_ns, quiet=quiet)
        return None
    # The rollback of an updated service would count as a failure, but an abort asks for it.
    changes = [c for c in answer.changes if request.promote or c.action != api.STACK_ACTION_UPDATED]
    display.wait(answer.services, changes, timeout_ns)
    return None
