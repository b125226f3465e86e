"""`swarmctl history`: lists a service's revisions with their authors and changes."""

from __future__ import annotations

from functools import partial

import click

from swarm import api
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.flags import format_option, no_trunc_option, quiet_option
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, print_list, time_ago
from swarm.cli.service.change_flags import show_values_flag, shows_values
from swarm.client.operations.history import author_of, describe_revision
from swarm.model.docker.json_values import rfc3339_nano
from swarm.model.text import ellipsis

_TABLE = (
    "table {{.Revision}}{{if .Current}} *{{end}}\t{{.CreatedSince}}\t{{.CreatedBy}}\t{{.Changes}}"
)
_CHANGES_WIDTH = 72


history = DockerGroup("history", help="Show who changed what, and when")


@history.command("service", help="Show who changed a service, when, and what")
@format_option()
@no_trunc_option()
@show_values_flag
@quiet_option("Only display revision numbers")
@click.argument("reference", metavar="SERVICE")
@click.pass_obj
def service(
    session: Session, reference: str, format: str | None, no_trunc: bool, quiet: bool
) -> None:
    answer = session.client.services.history(reference)
    rows, columns = reversed(answer.revisions), _list_columns(answer)
    if not quiet and format in (None, "table"):
        format = _TABLE
    print_list(rows, columns, format=format, quiet=quiet, no_trunc=no_trunc, quiet_field="Revision")


def _list_columns(answer: api.ServiceHistoryResponse) -> Columns[api.ServiceRevision]:
    def describe_changes(row: api.ServiceRevision) -> str:
        earlier = answer.revisions[: list(answer.revisions).index(row)]
        return describe_revision(row, earlier, shows_values=shows_values())

    return (
        Column("Revision", "REVISION", lambda row: row.revision),
        Column("Current", "", lambda row: row.revision == answer.service.revision),
        Column("CreatedSince", "CREATED", lambda row: time_ago(row.meta.created_at_ns)),
        Column(
            "CreatedAt", "CREATED AT", lambda r: rfc3339_nano(r.meta.created_at_ns), default=False
        ),
        Column("CreatedBy", "CREATED BY", author_of),
        Column("Changes", "CHANGES", describe_changes, partial(ellipsis, width=_CHANGES_WIDTH)),
    )
