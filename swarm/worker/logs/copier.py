"""Copy a task's log from a runtime that keeps it in its own files, as Docker does.

Docker silently skips whole files if a client that follows a log falls behind. So lines are copied
only from plain reads, each of which must begin with the last copied line.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from swarm.host.uninterrupted import finish_in_thread
from swarm.worker.runtime.driver import LogLine, LogQuery, Runtime, RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.log_files.limits import LogLimits
from swarm.worker.runtime.monitor.log import DISORDER_NS, LINE_BYTES_MAX, Log

# A steady log is copied at this interval. The shorter one applies while somebody follows it, or
# while the task prints so much that the runtime's files could soon be overwritten.
_PAUSE_S, _SHORT_PAUSE_S = 1.0, 0.05
_BUSY_BYTES = 256 << 10
# Docker reads a log more slowly than it writes one. If a task has outrun the copy, more attempts
# would only slow the task down, so the next one waits this long or until the task ends.
_OUTRUN_PAUSE_S = 20.0
_RETRY_S, _RETRY_MAX_S = 1.0, 30.0
_WRITE_BYTES = 256 << 10
# Docker reads its whole log to find a time, but finds a tail at once. So a read asks for a tail
# that is probably long enough, then for a long one, and only then for everything.
_TAIL_MIN, _TAIL_LONG = 50, 20_000
# Docker stops reading at a record that a full disk has torn. One of these tails begins after it.
_TAILS_AFTER_DAMAGE = (4096, 512, 64, 8, 2)


@dataclass(slots=True)
class _Position:
    """Identifies the end of the copy. The pieces of a long line share their timestamp."""

    last_stream: str = ""
    newest_ns: int = 0
    highest_ns: int = 0  # This exceeds `newest_ns` after the clock has stepped back.
    # Maps a stream to its last line's time, the bytes copied of it, and whether it has ended.
    line_by_stream: dict[str, tuple[int, int, bool]] = field(
        default_factory=dict[str, tuple[int, int, bool]]
    )
    is_finished: bool = False

    def add_piece(self, piece: LogLine) -> bytes:
        """Advance, and return the piece's record."""
        stream, at_ns, data = piece.stream, piece.timestamp_ns, piece.data
        last_ns, size, _ = self.line_by_stream.get(stream, (-1, 0, True))
        is_whole = data.endswith(b"\n")
        if at_ns == last_ns:
            # Readers find a time by bisection, so a late piece must not look old.
            self.line_by_stream[stream] = at_ns, size + len(data), is_whole
            at_ns = self.newest_ns + 1
        else:
            self.line_by_stream[stream] = at_ns, len(data), is_whole
        self.last_stream, self.newest_ns = stream, at_ns
        if at_ns > self.highest_ns:
            self.highest_ns = at_ns
        letter = b"e" if stream == "stderr" else b"o"
        return (b"%d %b F %b" if is_whole else b"%d %b P %b\n") % (at_ns, letter, data)

    def is_of_last_line(self, piece: LogLine) -> bool:
        stream = self.last_stream
        return piece.stream == stream and piece.timestamp_ns == self.line_by_stream[stream][0]


class LogCopier:
    def __init__(self, runtime: Runtime, task_id: str, folder: Path, limits: LogLimits) -> None:
        self._runtime = runtime
        self._task_id = task_id
        self._path = folder / "position"
        self._log = Log(str(folder), *limits)
        self._position = _Position()
        with suppress(OSError, ValueError):
            self._position = _Position(**json.loads(self._path.read_bytes()))
        self._copying = asyncio.Lock()
        self._last_count = self._last_bytes = 0
        self._was_outrun = False
        self._hurry = asyncio.Event()
        self.followers = 0

    async def run(self, may_run: Callable[[], bool]) -> None:
        """Copy new lines until the task has ended."""
        retry_s, was_woken = _RETRY_S, False
        while not self._position.is_finished:
            try:
                await self.catch_up(has_ended=not may_run())
                if self._last_count or was_woken:
                    await self._pause(may_run)
                if may_run() and not (was_woken := await self._wait_for_line()):
                    await asyncio.sleep(_SHORT_PAUSE_S)  # The agent learns of the end soon.
                retry_s = _RETRY_S
            except (RuntimeFailed, RuntimeRefused):
                if not may_run():
                    return  # The next reader tries again, and gets the error.
                await asyncio.sleep(retry_s)
                retry_s = min(2 * retry_s, _RETRY_MAX_S)

    async def _pause(self, may_run: Callable[[], bool]) -> None:
        is_busy = self._last_bytes > _BUSY_BYTES
        pause_s = _SHORT_PAUSE_S if is_busy else _PAUSE_S
        if is_busy and self._was_outrun:
            pause_s = _OUTRUN_PAUSE_S
        if may_run():
            await asyncio.sleep(_SHORT_PAUSE_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(0 if self.followers else pause_s - _SHORT_PAUSE_S):
                    await self._hurry.wait()
        self._hurry.clear()

    def hurry(self) -> None:
        """End the present pause, because the task has ended or somebody follows its log."""
        self._hurry.set()

    async def catch_up(self, *, has_ended: bool) -> None:
        """Copy all that the task has printed so far. Raise RuntimeFailed on failure."""
        async with self._copying:
            position = self._position
            if position.is_finished:
                return
            guess = _TAIL_MIN + 4 * self._last_count
            self._last_count, self._last_bytes, self._was_outrun = 0, 0, False
            await self._copy_new_lines(guess)
            if has_ended or not self._last_bytes:
                await self._skip_unreadable_lines()
            if has_ended:
                position.is_finished = True
                await finish_in_thread(self._write_records, b"")
                self.close()

    def close(self) -> None:
        self._log.close()

    def abandon(self) -> None:
        """Record that the last lines are missing, unless the copy is complete."""
        if not self._position.is_finished:
            self._log.note_gap()
        self.close()

    async def _copy_new_lines(self, guess: int) -> None:
        position = self._position
        # A tail could begin in the middle of an unfinished line.
        is_in_line = not all(is_whole for *_, is_whole in position.line_by_stream.values())
        tails = [] if is_in_line or guess >= _TAIL_LONG else [guess, _TAIL_LONG]
        if not position.last_stream:
            await self._copy_pieces(self._read(LogQuery()))
        elif not await self._copy_after_position([*tails, None]):
            since_ns = position.highest_ns + 1
            await self._copy_pieces(self._read(LogQuery(since_ns=since_ns)), has_gap=True)

    async def _skip_unreadable_lines(self) -> None:
        """If a plain read doesn't reach the runtime's last line, continue after a gap."""
        last = [piece async for piece in self._read(LogQuery(tail=1))]
        if not last or self._position.is_of_last_line(last[-1]):
            return
        copied_bytes, since_ns = self._last_bytes, self._position.newest_ns + 1
        await self._copy_new_lines(_TAIL_MIN)  # The line may only just have been printed.
        queries = [LogQuery(tail=tail, since_ns=since_ns) for tail in _TAILS_AFTER_DAMAGE]
        for query in (*queries, LogQuery(tail=1)):
            if self._last_bytes == copied_bytes:
                await self._copy_pieces(self._read(query), has_gap=True)

    def _read(self, query: LogQuery) -> AsyncGenerator[LogLine]:
        return self._runtime.logs(self._task_id, query)

    async def _wait_for_line(self) -> bool:
        """Return True as soon as there is a new line, and False if the task has ended."""
        async with aclosing(self._read(LogQuery(follow=True, tail=1))) as pieces:
            async for piece in pieces:
                if not self._position.is_of_last_line(piece):
                    return True
        return False

    async def _copy_after_position(self, tails: list[int | None]) -> bool:
        """Return False if the runtime no longer has the last copied line."""
        position = self._position
        last_ns, size, _ = position.line_by_stream[position.last_stream]
        open_ns = (at for at, _, is_whole in position.line_by_stream.values() if not is_whole)
        since_ns = max(0, min([last_ns, *open_ns]) - DISORDER_NS)
        for tail in tails:
            unseen = size
            # A time would hide the lines after a step back of the clock, so a tail has none.
            query = LogQuery(tail=tail) if tail else LogQuery(since_ns=since_ns)
            async with aclosing(self._read(query)) as pieces:
                async for piece in pieces:
                    if piece.timestamp_ns > position.highest_ns + DISORDER_NS:
                        break
                    if not position.is_of_last_line(piece):
                        continue
                    if len(piece.data) >= unseen:
                        piece = LogLine(piece.stream, last_ns, piece.data[unseen:])
                        await self._copy_pieces(pieces, first=piece if piece.data else None)
                        return True
                    unseen -= len(piece.data)
        return False

    async def _copy_pieces(
        self,
        pieces: AsyncGenerator[LogLine],
        first: LogLine | None = None,
        *,
        has_gap: bool = False,
    ) -> None:
        add_piece = self._position.add_piece
        records = bytearray(add_piece(first) if first else b"")
        try:
            async with aclosing(pieces):
                async for piece in pieces:
                    if has_gap:
                        has_gap, self._was_outrun = False, True
                        self._log.note_gap()
                    records += add_piece(piece)
                    self._last_count += 1
                    # A write may begin a segment, and a search needs a whole line in one segment.
                    if len(records) >= _WRITE_BYTES and (
                        piece.data.endswith(b"\n") or len(records) > _WRITE_BYTES + LINE_BYTES_MAX
                    ):
                        full, records = records, bytearray()
                        await finish_in_thread(self._write_records, full)
        finally:
            if records:
                await finish_in_thread(self._write_records, records)

    def _write_records(self, records: bytes | bytearray) -> None:
        """Write the position last. A crash then repeats some lines, and loses none."""
        self._log.append(bytes(records))
        self._last_bytes += len(records)
        with suppress(OSError):
            fresh = self._path.with_suffix(".new")
            fresh.write_text(json.dumps(asdict(self._position)))
            fresh.replace(self._path)
