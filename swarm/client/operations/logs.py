"""Read the logs of services and tasks, also across the loss of a manager."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.filters import parse_moment
from swarm.client.operations.runs import limit_time
from swarm.model.containers.log_positions import LogPositions
from swarm.model.limits import FROM_USER
from swarm.model.messages import copy_with

_LINES_MAX = 2**31 - 1
_TAIL_LINE_BYTES_MAX = 1000
# A request can name this many tasks' positions.
_RESUMED_MAX = FROM_USER.items
# A failure is reported without its log if the task's node doesn't answer in this time.
_TAIL_TIMEOUT_S = 5.0


def read_tail(client: Client, task_id: str, count: int) -> tuple[list[str], list[str]]:
    """Return the last lines of a task's log, and warnings that say why some are missing."""
    request = api.ServiceLogsRequest(references=[task_id], options=log_options(tail=str(count)))
    lines, warnings = deque[bytes](maxlen=count), list[str]()
    try:
        with limit_time(client, _TAIL_TIMEOUT_S) as reader:
            for answer in reader.services.logs(request):
                lines.extend(line.data[:_TAIL_LINE_BYTES_MAX] for line in answer.lines)
                warnings += answer.warnings
    except SwarmError as error:
        warnings.append(error.message)
    # A container's control characters must not reach the user's terminal.
    texts = (line.decode(errors="replace").expandtabs() for line in lines)
    return ["".join(filter(str.isprintable, text)) for text in texts], warnings


def log_options(
    since: str | None = None,
    until: str | None = None,
    tail: str = "all",
    *,
    grep: str = "",
    ignore_case: bool = False,
) -> api.LogOptions:
    """Return the options of `docker logs`, and a text to search for.

    Raise SwarmError if one is invalid.
    """
    if any("\ud800" <= character <= "\udfff" for character in grep):
        raise SwarmError("The text to search for isn't valid UTF-8.")
    return api.LogOptions(
        tail=_parse_tail(tail),
        since_ns=parse_moment("since", since),
        until_ns=parse_moment("until", until),
        stdout=True,
        stderr=True,
        grep=grep,
        ignore_case=ignore_case,
    )


def _parse_tail(text: str) -> int:
    """Parse a number of lines, returning -1 for "all". Raise SwarmError if it is invalid."""
    if text == "all" or not text:
        return -1
    if not (text.isascii() and text.isdigit()):
        raise SwarmError('tail value must be a positive integer or "all"')
    return min(int(text[:99]), _LINES_MAX)


def follow_logs(
    client: Client, references: Sequence[str] | None, options: api.LogOptions
) -> Iterator[api.ServiceLogsResponse]:
    """Yield the log lines of services and tasks. With `options.follow`, wait for new ones too.

    Without `references`, read all services. Past lines come in the order of their time. If the
    connection is lost, resume on another manager without repeating lines.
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
    client: Client, references: Sequence[str] | None, options: api.LogOptions
) -> Iterator[api.ServiceLogsResponse]:
    positions = LogPositions()
    warned: dict[str, None] = {}
    warned_before: dict[str, None] = {}
    request = api.ServiceLogsRequest(references=references, options=options, backlog_first=True)
    request.all_services = references is None
    is_in_backlog = False

    def next_request() -> api.ServiceLogsRequest:
        warned_before.update(warned)
        # Past lines come task by task, so an interrupted backlog is read again from its start.
        if (start_ns_by_task := positions.start_request()) and not is_in_backlog:
            request.options.since_ns = min(start_ns_by_task.values())
            request.options.tail = -1
            request.without_older = True
            # Otherwise one quiet task would make the busy ones send their lines of days again.
            newest = sorted(start_ns_by_task.items(), key=lambda pair: pair[1])[-_RESUMED_MAX:]
            request.resume_ns_by_task.clear()
            request.resume_ns_by_task.update(newest if options.follow else ())
        return copy_with(request)

    for answer in client.services.logs(next_request):
        if options.grep and answer.lines and not answer.is_searched:
            raise SwarmError(
                "The manager is too old to search logs. Upgrade the cluster, or leave out --grep."
            )
        is_in_backlog = answer.is_unsorted
        fresh = positions.ingest_lines(answer.lines)
        if len(fresh) < len(answer.lines):
            del answer.lines[:]
            answer.lines.extend(fresh)
        for texts in (answer.warnings, answer.notices):
            texts[:] = [text for text in texts if text not in warned_before]
            warned.update(dict.fromkeys(texts))
        yield answer
