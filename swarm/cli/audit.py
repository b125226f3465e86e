"""`swarmctl audit`: shows the audit log."""

from __future__ import annotations

import sys
from datetime import datetime
from itertools import starmap
from typing import Any

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import key_column, print_list, tabulate
from swarm.client.operations.filters import parse_moment
from swarm.model.cluster.users import name_result, record_to_json
from swarm.model.limits import AUDIT_RECORDS_MAX
from swarm.model.time.durations import NS_PER_SECOND

_COLUMNS = tuple(
    key_column(field, field.upper())
    for field in record_to_json(api.AuditRecord())  # A template can name every field.
)
_HEADER = ("TIME", "USER", "FROM", "ACTION", "RESULT", "DETAILS")
# With --follow the widths are fixed, so that most later lines fit under the header.
_LINE = "{:<19}   {:<16}   {:<15}   {:<17}   {:<9}   {}\n"


@docker_command("audit", help="Show who did what, and what was refused")
@flags.docker_bool_option("--follow", "-f", help="Keep showing new records")
@flags.format_option()
@flags.docker_bool_option("--refused", "only_refused", help="Show only what was refused")
@click.option("--since", type=flags.STRING, help="Show records since a timestamp or a time ago")
@click.option("--stack", type=flags.STRING, help="Show only the records of this stack")
@click.option("--tail", "-n", type=flags.UINT, help="Show only this many of the newest records")
@click.option("--user", type=flags.STRING, help="Show only the records of this user")
@click.pass_obj
def audit(
    session: Session, format: str | None, since: str | None, tail: int | None, **fields: Any
) -> None:
    tail = None if tail is None else min(tail, AUDIT_RECORDS_MAX)
    request = api.AuditRequest(since_ns=parse_moment("since", since), tail=tail, **fields)
    format = None if format == "table" else format
    pages = (answer.records for answer in session.client.users.audit(request))
    if not request.follow:
        pages = iter([[record for page in pages for record in page]])
    for number, records in enumerate(pages):
        if format:
            if records or not number:
                print_list(map(record_to_json, records), _COLUMNS, format=format)
        else:
            lines = [*([] if number else [_HEADER]), *map(_to_cells, records)]
            click.echo(
                "".join(starmap(_LINE.format, lines)) if request.follow else tabulate(lines),
                nl=False,
            )
        sys.stdout.flush()


def _to_cells(record: api.AuditRecord) -> tuple[str, ...]:
    at = f"{datetime.fromtimestamp(record.at_ns // NS_PER_SECOND).astimezone():%F %T}"
    more = f" (and {record.more_refusals} more refusals)" if record.more_refusals else ""
    result, caller = name_result(record), record.caller
    return at, caller.who, caller.address, record.action, result, record.details + more
