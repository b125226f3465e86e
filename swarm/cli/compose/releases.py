"""`swarmctl stack history` and `stack rollback`: list a stack's releases, and return to one."""

from __future__ import annotations

from functools import partial

import click

from swarm import api
from swarm.cli.compose.data_rollback import roll_back_with_data, show_data_rollback
from swarm.cli.compose.deploy import DeploymentDisplay
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import EXIT_USAGE, CliError
from swarm.cli.framework.flags import (
    docker_bool_option,
    format_option,
    no_trunc_option,
    quiet_option,
)
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, print_list, time_ago
from swarm.cli.service.change_flags import (
    plan_flags,
    show_values_flag,
    shows_values,
    waiting_flags,
    warn_of_unused_timeout,
)
from swarm.cli.service.plan import show_plan
from swarm.cli.service.values import counted_from_one
from swarm.cli.volume.transfers import force_flag
from swarm.client import Client
from swarm.client.operations.history import describe_release, describe_result, describe_role
from swarm.model.docker.json_values import rfc3339_nano
from swarm.model.stacks.releases import name_commit
from swarm.model.text import ellipsis

_TABLE = (
    "table {{.Release}}\t{{.Status}}\t{{.Commit}}\t{{.CreatedSince}}\t{{.CreatedBy}}\t"
    "{{.Snapshot}}\t{{.Result}}{{if .Reason}}: {{.Reason}}{{end}}\t{{.Changes}}"
)


@docker_command(
    "history",
    help="List the releases of a stack",
    epilog="If a release's snapshot is kept, `stack rollback --with-data` can return to it.",
)
@format_option()
@no_trunc_option()
@show_values_flag
@quiet_option("Only display release numbers")
@click.argument("name", metavar="STACK")
@click.pass_obj
def history(session: Session, name: str, format: str | None, no_trunc: bool, quiet: bool) -> None:
    views = session.client.stacks.history(name)
    numbers = {view.release.number for view in views}
    describe_changes = partial(describe_release, numbers=numbers, shows_values=shows_values())
    columns: Columns[api.ReleaseView] = (
        Column("Release", "RELEASE", lambda v: v.release.number),
        Column("Status", "STATUS", describe_role),
        Column("Commit", "COMMIT", lambda v: name_commit(v.release.commit)),
        Column("CreatedSince", "CREATED", lambda v: time_ago(v.release.meta.created_at_ns)),
        Column("CreatedAt", "CREATED AT", lambda v: rfc3339_nano(v.release.meta.created_at_ns)),
        Column("CreatedBy", "CREATED BY", lambda v: v.release.who),
        Column("Snapshot", "SNAPSHOT", lambda v: "kept" if v.has_snapshot else ""),
        Column("Result", "RESULT", lambda v: describe_result(v.release)),
        Column("Reason", "", lambda v: v.release.result.reason),
        Column("Changes", "CHANGES", describe_changes, partial(ellipsis, width=72)),
    )
    if not quiet and format in (None, "table"):
        has_commits = any(name_commit(view.release.commit) for view in views)
        format = _TABLE if has_commits else _TABLE.replace("{{.Commit}}\t", "")
        if not any(view.has_snapshot for view in views):
            format = format.replace("{{.Snapshot}}\t", "")
    rows = reversed(views)
    print_list(rows, columns, format=format, quiet=quiet, no_trunc=no_trunc, quiet_field="Release")


@docker_command(
    "rollback",
    help="Return a stack to an earlier release",
    epilog="With --with-data, the volumes return to the snapshot from when that release was "
    "replaced. You give up all later writes, so the command asks. The present data is kept.",
)
@click.option(
    "--to",
    type=counted_from_one("release"),
    help="Return to this release (default: the last good one)",
)
@docker_bool_option("--with-data", help="Return the volumes too, as that release has left them")
@force_flag
@waiting_flags
@plan_flags
@click.argument("name", metavar="STACK")
@click.pass_obj
def rollback(
    session: Session,
    name: str,
    to: int | None,
    with_data: bool,
    force: bool,
    detach: bool,
    quiet: bool,
    wait_timeout: int | None,
    plan: bool,
    check_index: int | None,
    format: str | None,
) -> int | None:
    request = api.RollbackStackRequest(name=name, to=to or 0, check_index=check_index)
    if force and not with_data:
        raise CliError("--force needs --with-data", EXIT_USAGE)
    if with_data and format:
        raise CliError("--format can't be used with --with-data", EXIT_USAGE)
    client = session.client
    if plan and with_data:
        return show_data_rollback(client, request)
    if plan:
        return show_plan(client, [api.PlannedChange(rollback_stack=request)], format)
    warn_of_unused_timeout(wait_timeout, detach=detach)
    if with_data:
        roll_back_with_data(client, request, wait_timeout, force=force, detach=detach, quiet=quiet)
    else:
        roll_back(client, request, wait_timeout, quiet=quiet, detach=detach)
    return None


def roll_back(
    client: Client,
    request: api.RollbackStackRequest,
    wait_timeout: int | None,
    *,
    quiet: bool,
    detach: bool = False,
) -> None:
    """Send a rollback, and show its progress. Raise SwarmError if it fails."""
    display = DeploymentDisplay(client, request.name, quiet=quiet)
    answer = display.roll_back(request)
    if detach:
        display.detach(answer.release)
    else:
        display.wait(answer.services, answer.changes, wait_timeout)
