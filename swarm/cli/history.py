"""`swarmctl history`: lists a service's revisions with their authors and changes."""

from __future__ import annotations

from functools import partial

import click

from swarm import api
from swarm.cli.framework.command import DockerGroup
from swarm.cli.framework.flags import format_option, no_trunc_option, quiet_option
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, print_list, time_ago
from swarm.cli.service.change_flags import show_values_flag, shows_values
from swarm.client.operations.history import author_of, describe_revision
from swarm.model.docker.json_values import rfc3339_nano
from swarm.model.text import ellipsis

_TABLE = (
    "table {{.Revision}}{{if .Current}} *{{end}}\t{{.CreatedSince}}\t{{.CreatedBy}}\t{{.Changes}}"
)
_CHANGES_WIDTH = 72
_COLUMNS = (
    Column("Revision", "REVISION"),
    Column("Current", ""),
    Column("CreatedSince", "CREATED"),
    Column("CreatedAt", "CREATED AT", default=False),
    Column("CreatedBy", "CREATED BY"),
    Column("Changes", "CHANGES", partial(ellipsis, width=_CHANGES_WIDTH)),
)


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
    rows = _revision_rows(answer)
    if not quiet and format in (None, "table"):
        format = _TABLE
    print_list(
        rows, _COLUMNS, format=format, quiet=quiet, no_trunc=no_trunc, quiet_field="Revision"
    )


def _revision_rows(answer: api.ServiceHistoryResponse) -> list[dict[str, object]]:
    """Return one table row per revision, newest first."""
    rows: list[dict[str, object]] = [
        {
            "Revision": row.revision,
            "Current": row.revision == answer.service.revision,
            "CreatedAt": rfc3339_nano(row.meta.created_at_ns),
            "CreatedSince": time_ago(row.meta.created_at_ns),
            "CreatedBy": author_of(row),
            "Changes": describe_revision(
                row, answer.revisions[:index], shows_values=shows_values()
            ),
        }
        for index, row in enumerate(answer.revisions)
    ]
    return rows[::-1]
