"""Tracks how far tasks' logs have been read, so that a reader can resume after a reconnect."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from swarm import api
from swarm.model.limits import TIME_NS_MAX

# A node's clock, which stamps the lines, may differ this much from a manager's.
CLOCK_SKEW_NS = 10 * 10**9
# A collector follows all tasks for months. Beyond this many, those with the oldest lines are
# forgotten.
_TASKS_MAX = 50_000


class LogPositions:
    """Remembers a time for each task's stdout and stderr, because they can overtake each other."""

    def __init__(self) -> None:
        self._resume_ns_by_task: dict[str, int] = {}
        self._newest_ns_by_stream: dict[tuple[str, bool], int] = {}
        self._start_ns_by_task: dict[str, int] = {}
        # These streams have delivered a new line since the last reconnect. Their later lines are
        # new too, even if they have the same timestamp or the node's clock has stepped back.
        self._caught_up: set[tuple[str, bool]] = set()

    def resume_from(self, resume_ns_by_task: Mapping[str, int]) -> None:
        """Continue where another reader's `start_request` says. That reader skips the repeats."""
        self._resume_ns_by_task.update(resume_ns_by_task)

    def start_request(self) -> dict[str, int]:
        """Note a reconnect. Return the time from which each known task's log must be read."""
        self._caught_up.clear()
        self._start_ns_by_task = dict(self._resume_ns_by_task)
        return self._start_ns_by_task

    def ingest_lines(self, lines: Iterable[api.LogLine]) -> list[api.LogLine]:
        """Record and return the lines that no earlier request has delivered."""
        fresh: list[api.LogLine] = []
        for line in lines:
            task_id, at_ns = line.task_id, line.timestamp_ns
            # A node can send any number as the stream, which must not grow these maps.
            stream = task_id, line.stream == api.LOG_STREAM_STDERR
            if stream not in self._caught_up:
                if self._is_repeat(stream, at_ns):
                    continue
                self._caught_up.add(stream)
            self._newest_ns_by_stream[stream] = at_ns
            # Resume after a partial line. Otherwise its text would arrive again, as the start of
            # the completed line.
            next_ns = at_ns + 1 if line.partial else at_ns
            self._resume_ns_by_task[task_id] = min(next_ns, line.held_since_ns or TIME_NS_MAX)
            fresh.append(line)
        if len(self._resume_ns_by_task) > _TASKS_MAX:
            self._forget_oldest()
        return fresh

    def ingest_reread(self, lines: Iterable[api.LogLine]) -> list[api.LogLine]:
        """Record and return the lines that are newer than their stream's last one."""
        newest_ns = self._newest_ns_by_stream
        return self.ingest_lines(
            [
                line
                for line in lines
                if line.timestamp_ns
                > newest_ns.get((line.task_id, line.stream == api.LOG_STREAM_STDERR), -1)
            ]
        )

    def _forget_oldest(self) -> None:
        resume_ns = self._resume_ns_by_task
        for task_id in sorted(resume_ns, key=resume_ns.__getitem__)[: _TASKS_MAX // 10]:
            del resume_ns[task_id]
            for stream in ((task_id, False), (task_id, True)):
                self._newest_ns_by_stream.pop(stream, None)
                self._caught_up.discard(stream)

    def _is_repeat(self, stream: tuple[str, bool], at_ns: int) -> bool:
        start_ns = self._start_ns_by_task.get(stream[0], 0)
        return at_ns < start_ns or at_ns <= self._newest_ns_by_stream.get(stream, -1)
