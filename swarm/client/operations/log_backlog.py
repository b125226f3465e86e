"""Sort the past log lines of several tasks by time, in little memory."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing

from swarm import api
from swarm.client import SwarmError

_RESPONSE_BYTES = 256 << 10


def sort_backlog(
    first: api.ServiceLogsResponse, rest: Iterator[api.ServiceLogsResponse]
) -> Iterator[api.ServiceLogsResponse]:
    """Read responses up to the end of the backlog, and yield their lines in the order of time."""
    # SQLite keeps this database in 2 MiB of memory, and the excess in a file that has no name.
    # A server may call a generator from one thread after the other.
    try:
        with closing(sqlite3.connect("", check_same_thread=False)) as database:
            backlog, answer = _Backlog(database), first
            try:
                while answer.is_unsorted:
                    backlog.add_lines(answer.lines)
                    if answer.warnings:
                        yield api.ServiceLogsResponse(warnings=answer.warnings)
                    answer = next(rest, api.ServiceLogsResponse())
            except SwarmError:
                yield from backlog.read_sorted()
                raise
            yield from backlog.read_sorted()
            yield answer
    except sqlite3.Error as error:
        raise SwarmError(
            f"The log can't be sorted in a temporary file: {error}. Ask for fewer lines with "
            "--tail or --since, or set TMPDIR to another folder."
        ) from error


class _Backlog:
    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database
        database.execute("CREATE TABLE lines (at_ns INTEGER, task_id TEXT, line BLOB)")
        # Maps a task's id to its last line's time for sorting, and whether that line continues.
        self._last_by_task: dict[str, tuple[int, bool]] = {}

    def add_lines(self, lines: Iterable[api.LogLine]) -> None:
        self._database.executemany("INSERT INTO lines VALUES (?, ?, ?)", map(self._to_row, lines))

    def _to_row(self, line: api.LogLine) -> tuple[int, str, bytes]:
        # A task's lines keep their order even if its node's clock steps back, and the pieces of a
        # long line stay together.
        at_ns, continues = self._last_by_task.get(line.task_id, (0, False))
        at_ns = at_ns if continues else max(at_ns, line.timestamp_ns)
        self._last_by_task[line.task_id] = at_ns, line.partial
        return at_ns, line.task_id, line.SerializeToString()

    def read_sorted(self) -> Iterator[api.ServiceLogsResponse]:
        answer, size = api.ServiceLogsResponse(), 0
        query = "SELECT line FROM lines ORDER BY at_ns, task_id, rowid"
        for (line,) in self._database.execute(query):
            answer.lines.add().ParseFromString(line)
            size += len(line)
            if size >= _RESPONSE_BYTES:
                yield answer
                answer, size = api.ServiceLogsResponse(), 0
        yield answer
