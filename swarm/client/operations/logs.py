"""Read the logs of services and tasks, also across the loss of a manager."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.filters import parse_moment
from swarm.model.log_positions import LogPositions

_LINES_MAX = 2**31 - 1


def log_options(
    since: str | None = None, until: str | None = None, tail: str = "all"
) -> api.LogOptions:
    """Return the options of `docker logs`. Raise SwarmError if one is invalid."""
    return api.LogOptions(
        tail=_parse_tail(tail),
        since_ns=parse_moment("since", since),
        until_ns=parse_moment("until", until),
        stdout=True,
        stderr=True,
    )


def _parse_tail(text: str) -> int:
    """Parse a number of lines, returning -1 for "all". Raise SwarmError if it is invalid."""
    if text == "all" or not text:
        return -1
    if not (text.isascii() and text.isdigit()):
        raise SwarmError('tail value must be a positive integer or "all"')
    return min(int(text[:99]), _LINES_MAX)


def follow_logs(
    client: Client, references: Sequence[str], options: api.LogOptions
) -> Iterator[api.ServiceLogsResponse]:
    """Yield the log lines of services and tasks. With `options.follow`, wait for new ones too.

    Past lines come in the order of their time. If the connection is lost, resume on another manager
    without repeating lines.
    """
    answers = _read_logs(client, references, options)
    for answer in answers:
        if answer.is_unsorted:
            # Importing SQLite takes time, and the log of a single task doesn't need it.
            from swarm.client.operations.log_backlog import sort_backlog

            yield from sort_backlog(answer, answers)
        else:
            yield answer


def _read_logs(
    client: Client, references: Sequence[str], options: api.LogOptions
) -> Iterator[api.ServiceLogsResponse]:
    positions = LogPositions()
    warned: dict[str, None] = {}
    warned_before: dict[str, None] = {}

    def next_request() -> api.ServiceLogsRequest:
        warned_before.update(warned)
        if start_ns_by_task := positions.start_request():
            options.since_ns = min(start_ns_by_task.values())
            options.tail = -1
        return api.ServiceLogsRequest(references=references, options=options, backlog_first=True)

    for answer in client.services.logs(next_request):
        fresh = positions.ingest_lines(answer.lines)
        warnings = [text for text in answer.warnings if text not in warned_before]
        warned.update(dict.fromkeys(warnings))
        yield api.ServiceLogsResponse(
            lines=fresh, warnings=warnings, is_unsorted=answer.is_unsorted
        )
