"""Tracks how far tasks' logs have been read, so that a reader can resume after a reconnect."""

from __future__ import annotations

from collections.abc import Iterable

from swarm import api

_TIME_NS_MAX = 2**63 - 1  # limits.py has this too, but importing it would slow down swarmctl.


class LogPositions:
    """Remembers a time for each task's stdout and stderr, because they can overtake each other."""

    def __init__(self) -> None:
        self._resume_ns_by_task: dict[str, int] = {}
        self._newest_ns_by_stream: dict[tuple[str, bool], int] = {}
        # The next two maps change only at a reconnect. If they followed each line, a second line
        # with the same timestamp would be dropped as a repeat.
        self._start_ns_by_task: dict[str, int] = {}
        self._shown_ns_by_stream: dict[tuple[str, bool], int] = {}

    def start_request(self) -> dict[str, int]:
        """Note a reconnect. Return the time from which each known task's log must be read."""
        self._shown_ns_by_stream = dict(self._newest_ns_by_stream)
        self._start_ns_by_task = dict(self._resume_ns_by_task)
        return self._start_ns_by_task

    def ingest_lines(self, lines: Iterable[api.LogLine]) -> list[api.LogLine]:
        """Record and return the lines that no earlier request has delivered."""
        fresh: list[api.LogLine] = []
        for line in lines:
            task_id, at_ns = line.task_id, line.timestamp_ns
            # A node can send any number as the stream, which must not grow these maps.
            stream = task_id, line.stream == api.LOG_STREAM_STDERR
            if at_ns < self._start_ns_by_task.get(task_id, 0):
                continue
            if at_ns > self._shown_ns_by_stream.get(stream, -1):
                self._newest_ns_by_stream[stream] = at_ns
                # If the agent read a partial line again, it would send it joined to its rest.
                next_ns = at_ns + 1 if line.partial else at_ns
                self._resume_ns_by_task[task_id] = min(next_ns, line.held_since_ns or _TIME_NS_MAX)
                fresh.append(line)
        return fresh
