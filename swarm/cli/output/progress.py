"""The progress display for a converging service, modeled on `docker service create`.

The caller watches the cluster and passes in snapshots. On a terminal the display is redrawn in
place. Otherwise only changed lines are printed.
"""

from __future__ import annotations

import textwrap
import time
from collections.abc import Sequence
from typing import TextIO

from swarm.client.operations.waiting.progress import ServiceProgress, SlotProgress
from swarm.model.quantities import human_size
from swarm.model.text import blank_unprintable, ellipsis, join_lines

MAX_SLOTS_SHOWN = 20
_LONGEST_ERROR = 75
_STATE_WIDTH = 9  # length of the longest state, "preparing"
_STEPS = {
    "new": 1,
    "allocated": 2,
    "pending": 3,
    "assigned": 4,
    "accepted": 5,
    "preparing": 6,
    "ready": 7,
    "starting": 8,
    "running": 9,
    "complete": 10,
}
_SERVICE_STEPS = 9
_JOB_STEPS = 10
_WIDE_BAR, _NARROW_BAR = 50, 20
_WIDTH_FOR_WIDE_BAR, _WIDTH_FOR_NARROW_BAR = 110, 50
_UNLIMITED_WIDTH = 1000
# A log gets the number of copied bytes this often, in seconds.
_PIPE_AMOUNT_S = 10.0


def render(view: ServiceProgress, width: int = 80, *, bars: bool = True) -> list[str]:
    """Return the lines of the progress display, truncated to `width`."""
    if view.schedule:
        return []
    bar_length = _bar_length(width) if bars else 0
    longest = _LONGEST_ERROR if bars else _UNLIMITED_WIDTH
    lines = _job_lines(view, bar_length) if view.job else [_overall_line(view)]
    slots = view.slots if len(view.slots) <= MAX_SLOTS_SHOWN else ()
    lines += [_slot_line(slot, view.job, bar_length, longest) for slot in slots]
    message = join_lines(view.message)
    if message and all(_one_line(slot.error, longest) != message for slot in slots):
        # Wrap the message, because truncating it could cut off a hint at the end.
        lines += textwrap.wrap(f"pending: {message}", max(width, 1), subsequent_indent="  ")
    if view.rollback_message:
        lines.append(f"rollback: {_one_line(view.rollback_message, longest)}")
    if view.verify_seconds is not None:
        seconds = view.verify_seconds
        lines.append(f"verify: Waiting {seconds} seconds to verify that tasks are stable...")
    return [line.rstrip()[: max(width, 1)] for line in lines]


class ProgressDisplay:
    """Writes the progress of a service, a copy or machines to `out`, unless `quiet` is set."""

    def __init__(self, out: TextIO, *, tty: bool, quiet: bool = False, width: int = 80) -> None:
        self._out = out
        self._tty = tty
        self._quiet = quiet
        self._width = width
        self._shown: list[str] = []
        self._is_verifying = False
        self._activity, self._next_amount_at = "", 0.0

    def update(self, view: ServiceProgress) -> None:
        """Replace the displayed progress with `view`."""
        width = self._width if self._tty else _UNLIMITED_WIDTH
        self._show(render(view, width, bars=self._tty))
        self._is_verifying = view.verify_seconds is not None and not view.schedule

    def update_copy(self, activity: str, done_bytes: int, total_bytes: int) -> None:
        """Replace the displayed progress with that of a copy. An unknown total is 0."""
        now = time.monotonic()
        if not self._tty and activity == self._activity and now < self._next_amount_at:
            return
        self._activity, self._next_amount_at = activity, now + _PIPE_AMOUNT_S
        total = f" of {human_size(total_bytes, 3)}" if total_bytes else ""
        amount = f", {human_size(done_bytes, 3)}{total}" if done_bytes or total else ""
        if not self._tty:
            self._show([activity + amount])
            return
        bar = _draw_bar(done_bytes, total_bytes, _bar_length(self._width))
        lines = textwrap.wrap(activity + amount, max(self._width, 1), subsequent_indent="  ")
        self._show([*lines, bar] if bar else lines)

    def update_lines(self, lines: Sequence[str]) -> None:
        """Replace the displayed progress with these lines."""
        width = self._width if self._tty else _UNLIMITED_WIDTH
        self._show([ellipsis(blank_unprintable(line), width) for line in lines])

    def keep_lines(self) -> None:
        """Leave the displayed lines on the screen. The next update begins below them."""
        self._shown = []

    def _show(self, lines: list[str]) -> None:
        self._is_verifying = False
        if lines != self._shown and not self._quiet:
            self._out.write(_redraw(self._shown, lines) if self._tty else self._new_lines(lines))
            self._out.flush()
            self._shown = lines

    def finish(self, message: str = "") -> None:
        """End the display with a last line, such as "verify: Service abc converged"."""
        if self._quiet or not message:
            return
        if self._tty and self._is_verifying and self._shown:
            self._out.write(_redraw(self._shown, [*self._shown[:-1], message]))
        else:
            self._out.write(f"{message}\n")
        self._out.flush()
        self._shown = []

    def _new_lines(self, lines: Sequence[str]) -> str:
        """Return the progress lines that have changed since the last update."""
        old = set(self._shown)
        return "".join(f"{line}\n" for line in lines if line not in old)


def _redraw(old: Sequence[str], new: Sequence[str]) -> str:
    """Return the terminal output that replaces the `old` lines with the `new` ones.

    Only changed lines are rewritten. The cursor starts and ends below the display.
    """
    text = f"\x1b[{len(old)}A" if old else ""
    for index, line in enumerate(new):
        unchanged = index < len(old) and old[index] == line
        text += "\x1b[1B\r" if unchanged else f"\r\x1b[2K{line}\n"
    return text if len(new) >= len(old) else f"{text}\x1b[0J"


def _overall_line(view: ServiceProgress) -> str:
    if view.rollback:
        progress = f"rolling back update: {view.running} out of {view.total} tasks"
    elif view.total == 0 and not view.slots:
        progress = "waiting for new tasks"
    else:
        progress = f"{view.running} out of {view.total} tasks"
    return f"overall progress: {progress}"


def _job_lines(view: ServiceProgress, bar_length: int) -> list[str]:
    digits = len(str(view.total))
    complete = f"{view.running:>{digits}} out of {view.total} complete"
    lines = [f"job progress: {complete} {_draw_bar(view.running, view.total, bar_length)}"]
    if view.active_max or view.active:
        digits = len(str(max(view.active_max, view.active)))
        lines.append(
            f"active tasks: {view.active:>{digits}} out of {view.active_max:>{digits}} tasks"
        )
    return lines


def _slot_line(slot: SlotProgress, job: bool, bar_length: int, longest: int) -> str:
    if slot.error:
        return f"{slot.name}: {_one_line(slot.error, longest)}"
    if slot.state not in _STEPS:
        return f"{slot.name}: {slot.state}"
    bar = _draw_bar(_STEPS[slot.state], _JOB_STEPS if job else _SERVICE_STEPS, bar_length)
    return f"{slot.name}: {slot.state:<{_STATE_WIDTH}} {bar}"


def _bar_length(width: int) -> int:
    if width >= _WIDTH_FOR_WIDE_BAR:
        return _WIDE_BAR
    return _NARROW_BAR if width >= _WIDTH_FOR_NARROW_BAR else 0


def _draw_bar(current: int, total: int, length: int) -> str:
    """Return a bar such as `[=====>    ]`, or "" if `length` or `total` is 0."""
    if not length or total <= 0:
        return ""
    done = min(current * length // total, length)
    return f"[{'=' * done}>{' ' * (length - done)}]"


def _one_line(text: str, longest: int) -> str:
    flat = join_lines(text)
    return flat if len(flat) <= longest else flat[: longest - 1] + "…"
