"""Say in a log what a command waits for, if that takes long. A terminal has live lines."""

from __future__ import annotations

import math
import re
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from time import monotonic

import click

from swarm.client import Client, SwarmError
from swarm.client.operations.names import hostnames
from swarm.client.operations.waiting.progress import ServiceProgress
from swarm.model.images.reference import display_image
from swarm.model.text import blank_unprintable, ellipsis, join_names, name_all, truncate_id
from swarm.model.time.durations import NS_PER_SECOND, format_duration

_FIRST_LINE_S = 10.0
# The pause between two lines doubles. Some CI systems end a job that is silent for ten minutes.
_PAUSE_MIN_S, _PAUSE_MAX_S = 60.0, 300.0
_TICK_S = 1.0
_NAMES_SHOWN = 3
_STEP_LENGTH_MAX = 100
# BuildKit prints such a header whenever the output switches to another step.
_STEP_HEADER = re.compile(r"^#\d+ (?!DONE$|CACHED$|ERROR$)(.+)", re.MULTILINE)


class WaitLog:
    """Prints a line when a wait has become long, and then more and more rarely."""

    def __init__(self, *, quiet: bool) -> None:
        self._is_silent = quiet or sys.stdout.isatty()
        self._began: float | None = None
        self._next_line_at, self._pause_s = -math.inf, _PAUSE_MIN_S

    def continue_wait(self, describe: Callable[[], str]) -> None:
        now = monotonic()
        self._began = now if self._began is None else self._began
        if self._is_silent or now < max(self._began + _FIRST_LINE_S, self._next_line_at):
            return
        self._next_line_at = now + self._pause_s
        self._pause_s = min(2 * self._pause_s, _PAUSE_MAX_S)
        waited = format_duration(int(now - self._began) * NS_PER_SECOND)
        click.echo(blank_unprintable(f"{describe()} ({waited} so far)"))

    def end_wait(self) -> None:
        self._began = None


class NodeWaitLog:
    """Names the nodes that take long to get the services' images."""

    def __init__(self, client: Client, *, quiet: bool) -> None:
        self._client = client
        self._log = WaitLog(quiet=quiet)

    def update(self, view_by_name: Mapping[str, ServiceProgress]) -> None:
        """Take the services' progress. Call this every few seconds, also without a change."""
        waiting = {name: view for name, view in view_by_name.items() if view.preparing_node_ids}
        if waiting:
            self._log.continue_wait(lambda: self._describe_wait(waiting))
        else:
            self._log.end_wait()

    def _describe_wait(self, view_by_name: Mapping[str, ServiceProgress]) -> str:
        name_by_id: dict[str, str] = {}
        with suppress(SwarmError):
            name_by_id = hostnames(self._client)
        views = view_by_name.values()
        node_ids = {node_id for view in views for node_id in view.preparing_node_ids}
        nodes = sorted(name_by_id.get(node_id) or truncate_id(node_id) for node_id in node_ids)
        images = sorted({display_image(view.image) for view in views})
        return (
            f"{join_names([*view_by_name], _NAMES_SHOWN)}: waiting for "
            f"{name_all('image', images, _NAMES_SHOWN)} on {name_all('node', nodes, _NAMES_SHOWN)}"
        )


class ImageStepLog:
    """Repeats the line `title` of a long build or pull, with the current step, until `close`.

    It has its own thread, because a step may print nothing for minutes.
    """

    def __init__(self, title: str, *, quiet: bool) -> None:
        self._title, self._step = title, ""
        self._has_steps = False
        self._log = WaitLog(quiet=quiet)
        self._closed = threading.Event()
        self._log.continue_wait(self._describe_wait)
        self._thread = threading.Thread(target=self._tick, name="image step", daemon=True)
        self._thread.start()

    def ingest_output(self, text: str) -> None:
        # The output of a step may hold secrets. Before the first step, a node names base images.
        headers: list[str] = _STEP_HEADER.findall(text)
        self._has_steps |= bool(headers)
        if lines := headers if self._has_steps else text.strip().splitlines():
            self._step = ellipsis(lines[-1], _STEP_LENGTH_MAX)

    def close(self) -> None:
        self._closed.set()
        self._thread.join()

    def _tick(self) -> None:
        while not self._closed.wait(_TICK_S):
            self._log.continue_wait(self._describe_wait)

    def _describe_wait(self) -> str:
        return f"{self._title}: {self._step}" if self._step else self._title
