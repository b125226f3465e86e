"""`swarmctl drill`: says what the loss of a node or a zone would break."""

from __future__ import annotations

import shutil
import sys
import textwrap
import time
from collections import Counter
from collections.abc import Iterator, Sequence

import click

from swarm import api
from swarm.cli.framework import flags
from swarm.cli.framework.command import docker_command
from swarm.cli.framework.errors import CliError
from swarm.cli.framework.session import Session
from swarm.cli.output.tables import Column, Columns, print_list
from swarm.model.text import join_names
from swarm.model.time.durations import NS_PER_SECOND, format_duration

EXIT_NOT_SURVIVED = 2
_WORD_BY_RESULT = {
    api.DRILL_RESULT_SURVIVES: "survives",
    api.DRILL_RESULT_ACCEPTED: "accepted",
    api.DRILL_RESULT_GAP: "gap",
    api.DRILL_RESULT_NEEDS_RESTORE: "needs a restore",
    api.DRILL_RESULT_STAYS_DOWN: "stays down",
}
_COLUMNS: Columns[api.Loss] = (
    Column("Lose", "LOSE", lambda loss: loss.name),
    Column("NodeIDs", "NODE IDS", lambda loss: [*loss.node_ids], default=False),
    Column("Result", "RESULT", lambda loss: _WORD_BY_RESULT[loss.result]),
    Column("Findings", "FINDINGS", lambda loss: [*map(_to_json, loss.findings)]),
)
# In a longer drill, the losses without findings are only counted.
_LOSSES_LISTED_MAX = 10
_RESULT_WIDTH_MIN = len("STAYS DOWN")
_TEXT_WIDTH_MIN = 40


@docker_command(
    "drill",
    help="Show what the loss of a node or a zone would break",
    epilog="The drill runs on a copy of the cluster's state, and changes nothing. It exits with 2 "
    "if something would stay down.",
)
@click.option(
    "--by",
    type=flags.STRING,
    help="Lose all nodes with the same value of a label, such as node.labels.zone",
)
@flags.format_option()
@flags.list_option("--lose", help="Try only the loss of these nodes together, such as n1,n2")
@flags.docker_bool_option(
    "--strict", help="Also exit with 2 if a service would have a gap, lose writes or need a restore"
)
@click.option("--timeout", type=flags.DURATION, default="1m", help="Give up after this time")
@click.pass_obj
def drill(
    session: Session,
    by: str | None,
    format: str | None,
    lose: Sequence[str],
    strict: bool,
    timeout: int,
) -> None:
    deadline = time.monotonic() + timeout / NS_PER_SECOND
    names = [name for value in lose for name in value.split(",")]
    responses = session.client.cluster.drill(api.DrillRequest(by=by or "", lose=names))
    overview = next(responses)
    losses: list[api.Loss] = []
    for response in responses:
        losses += response.losses
        if time.monotonic() > deadline:
            break
    if format:
        print_list(losses, _COLUMNS, format=format)
    else:
        click.echo("\n".join([*_format_table(losses), "", _summarize(losses)]))
    for note in overview.notes:
        click.echo(note, err=bool(format))
    if len(losses) < overview.losses_planned:
        raise CliError(
            f"The drill tried only {len(losses)} of {overview.losses_planned} losses within "
            f"{format_duration(timeout)}. Raise --timeout."
        )
    faults = (one for loss in losses for one in loss.findings if not one.accepted)
    if any(strict or one.result == api.DRILL_RESULT_STAYS_DOWN for one in faults):
        raise click.exceptions.Exit(EXIT_NOT_SURVIVED)


def _to_json(finding: api.DrillFinding) -> dict[str, object]:
    return {
        "Service": finding.service_name,
        "Result": _WORD_BY_RESULT[finding.result],
        "Problem": finding.problem,
        "Remedy": finding.remedy,
        "Accepted": finding.accepted,
    }


def _format_table(losses: Sequence[api.Loss]) -> Iterator[str]:
    """Yield the lines of a table in which each result stands next to its own findings."""
    is_short = len(losses) <= _LOSSES_LISTED_MAX
    shown = sorted((loss for loss in losses if is_short or loss.findings), key=lambda x: x.name)
    width = max(map(len, ["LOSE", *(loss.name for loss in shown)])) + 3
    words = (word for loss in shown for word, _ in _merge_findings(loss.findings))
    result_width = max([_RESULT_WIDTH_MIN, *map(len, words)]) + 3
    if shown:
        yield f"{'LOSE':{width}}{'RESULT':{result_width}}WHY"
    for loss in shown:
        name, previous = loss.name, ""
        for word, text in _merge_findings(loss.findings) or [(_WORD_BY_RESULT[loss.result], "")]:
            head = f"{name:{width}}{word if word != previous else '':{result_width}}"
            yield _wrap(head, text).rstrip()
            name, previous = "", word


def _merge_findings(findings: Sequence[api.DrillFinding]) -> list[tuple[str, str]]:
    """Return (result, text) pairs. Services with the same finding share a text."""
    names_by_finding: dict[tuple[str, str], list[str]] = {}
    for finding in findings:
        word = _WORD_BY_RESULT[finding.result]
        key = (
            word.upper() if finding.result == api.DRILL_RESULT_STAYS_DOWN else word,
            f"{finding.problem} {finding.remedy}".rstrip(),
        )
        if finding.accepted:
            key = ("accepted", finding.problem)
        names_by_finding.setdefault(key, []).append(finding.service_name)
    return [
        (word, f"{join_names(names)}: {text}" if any(names) else text)
        for (word, text), names in names_by_finding.items()
    ]


def _wrap(head: str, text: str) -> str:
    """Join a row's first columns and its text. On a terminal, wrap the text within its column."""
    if not (text and sys.stdout.isatty()):
        return head + text
    width = max(shutil.get_terminal_size().columns, len(head) + _TEXT_WIDTH_MIN)
    indent = " " * (len(head) + 2)
    return textwrap.fill(
        text, width, initial_indent=head, subsequent_indent=indent, break_on_hyphens=False
    )


def _needs_confirmation(loss: api.Loss) -> bool:
    is_survived = loss.result not in (api.DRILL_RESULT_STAYS_DOWN, api.DRILL_RESULT_NEEDS_RESTORE)
    return is_survived and any(finding.needs_confirmation for finding in loss.findings)


def _summarize(losses: Sequence[api.Loss]) -> str:
    counts = Counter(loss.result for loss in losses)
    restores = counts[api.DRILL_RESULT_NEEDS_RESTORE]
    survived = len(losses) - counts[api.DRILL_RESULT_STAYS_DOWN] - restores
    exceptions = [
        f"{count} with {what}"
        for count, what in (
            (counts[api.DRILL_RESULT_GAP], "a gap"),
            (sum(map(_needs_confirmation, losses)), "a failover that you confirm"),
            (counts[api.DRILL_RESULT_ACCEPTED], "accepted findings"),
        )
        if count
    ]
    noun = "loss" if len(losses) == 1 else "losses"
    remark = f", {' and '.join(exceptions)}" if exceptions else ""
    rest = f" {restores} would need a restore, which loses the newer writes." if restores else ""
    return f"The cluster survives {survived} of {len(losses)} {noun}{remark}.{rest}"
