"""Print the logs and exit codes of a project's containers, for `compose up`."""

from __future__ import annotations

import threading
from collections.abc import Collection, Sequence
from contextlib import suppress

import click

from swarm import api
from swarm.cli.framework.errors import print_warnings
from swarm.cli.service.logs import LogWriter
from swarm.client import Client, SwarmError
from swarm.client.operations.logs import follow_logs
from swarm.client.operations.waiting.service_states import ServiceState
from swarm.model.services.tasks import has_exited, is_terminal
from swarm.model.time.times import fixed_nano

# How long to wait for the rest of a finished task's log. The wait needs a limit, because the lines
# never arrive if the task's node has just gone down.
_LAST_LINES_S = 30.0


class ProjectOutput:
    """Streams the logs of the `attached` services' tasks, except the tasks in `old_task_ids`.

    Each task has a separate log stream, which ends when the task does. This lets us print the exit
    code after the task's last log line.
    """

    def __init__(
        self,
        client: Client,
        attached: Collection[str],
        old_task_ids: Collection[str],
        *,
        prefix: bool,
        timestamps: bool,
    ) -> None:
        self._client = client.clone()
        self._attached = attached
        self._prefix, self._timestamps = prefix, timestamps
        self._ended_task_ids = set(old_task_ids)
        self._stream_by_task: dict[str, threading.Thread] = {}
        self._label_by_task: dict[str, str] = {}
        self._label_width = 0
        self._lock = threading.Lock()
        self._writer = LogWriter(self._line_prefix, raw=False)
        self._is_pipe_closed = False

    def update(self, states: Sequence[ServiceState]) -> list[tuple[ServiceState, api.Task]]:
        """Stream the logs of newly started tasks. Return the tasks that exited since the last call.

        Raise BrokenPipeError if stdout is a pipe whose reader has closed it.
        """
        if self._is_pipe_closed:
            raise BrokenPipeError
        widths = (len(f"{s.short_name}-1") for s in states if s.name in self._attached)
        self._label_width = max([self._label_width, *widths])
        tasks = [(s, t) for s in states for t in s.tasks if t.id not in self._ended_task_ids]
        for state, task in tasks:
            if (
                state.name in self._attached
                and task.id not in self._stream_by_task
                and _has_log(task)
            ):
                self._start_stream(task.id, state.label_of(task))
        ended = [(state, task) for state, task in tasks if is_terminal(task)]
        ended.sort(key=lambda pair: pair[1].status.timestamp_ns)
        for state, task in ended:
            self._ended_task_ids.add(task.id)
            if state.name in self._attached:
                self._print_end(task, state.label_of(task))
        return [(state, task) for state, task in ended if has_exited(task)]

    def close(self) -> None:
        self._client.close()
        with self._lock:
            self._writer.close()

    def _start_stream(self, task_id: str, label: str) -> None:
        self._label_by_task[task_id] = label
        stream = threading.Thread(target=self._copy_log, args=(task_id,), daemon=True)
        self._stream_by_task[task_id] = stream
        stream.start()

    def _copy_log(self, task_id: str) -> None:
        options = api.LogOptions(follow=True, tail=-1, stdout=True, stderr=True)
        try:
            # The stream fails if the task is deleted or `close` is called.
            with suppress(SwarmError, ValueError):
                for answer in follow_logs(self._client, [task_id], options):
                    with self._lock:
                        self._writer.write(answer.lines)
                        print_warnings(answer.warnings)
        except BrokenPipeError:
            self._is_pipe_closed = True

    def _print_end(self, task: api.Task, label: str) -> None:
        if task.id in self._stream_by_task:
            self._stream_by_task.pop(task.id).join(_LAST_LINES_S)
        with self._lock:
            self._writer.close()
            if has_exited(task):
                click.echo(f"{label} exited with code {task.status.container.exit_code}")
            elif task.status.err:
                click.echo(f"{label} failed: {task.status.err}", err=True)

    def _line_prefix(self, line: api.LogLine) -> bytes:
        label = self._label_by_task[line.task_id]
        text = f"{label:<{self._label_width}}  | " if self._prefix else ""
        return (f"{text}{fixed_nano(line.timestamp_ns)} " if self._timestamps else text).encode()


def _has_log(task: api.Task) -> bool:
    return has_exited(task) if is_terminal(task) else task.status.state >= api.TASK_STATE_STARTING
