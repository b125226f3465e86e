"""Pauses the tasks that write to some volumes, while a snapshot is completed.

See docs/design/backups.md.
"""

from __future__ import annotations

import asyncio
import json
import math
import sys
import time
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections import Counter
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Collection,
    Generator,
    Mapping,
)
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from swarm.host.uninterrupted import uninterrupted

_PAUSER = Path(__file__).with_name("pauser.py")


class PauseFailed(Exception):  # noqa: N818 - like RuntimeFailed
    """A task may have run while it should have been paused."""


@dataclass(slots=True)
class Pause:
    # The tasks stay paused at least until time.monotonic() has this value, or the block ends.
    ends_at_s: float = math.inf
    # The time from the start of the pause to the end of the work in it. It is set afterwards.
    seconds: float = 0.0

    @property
    def remaining_s(self) -> float:
        return max(0.0, self.ends_at_s - time.monotonic())


@dataclass(eq=False, slots=True)
class _Claim:
    """A pause, or an operation on a task, that uses these volumes now."""

    volumes: frozenset[str]
    is_pause: bool
    ended: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(frozen=True, slots=True)
class Freezer:
    """The things that a runtime driver must provide so that its tasks can be paused."""

    # This folder has an empty file for each container that may be paused.
    marks: Path
    # Returns the volumes' names and the folders' paths that a task can write to.
    volumes_of: Callable[[str], Collection[str]]
    # Returns the running containers that can write to one of the volumes.
    find_writers: Callable[[frozenset[str]], Awaitable[Collection[str]]]
    # Returns the command of the OCI runtime, or the path of Docker's socket.
    engine: Callable[[], list[str] | str]


class Pauses:
    """A runtime driver's pauses. A driver without volumes has no `freezer`, and pauses nothing."""

    def __init__(self, freezer: Freezer | None = None) -> None:
        self._freezer = freezer
        self._claims: set[_Claim] = set()
        self._count_by_volume = Counter[str]()

    @asynccontextmanager
    async def pause_writers(self, volumes: Collection[str], max_s: float) -> AsyncGenerator[Pause]:
        """Keep all tasks from writing to the volumes during the block, but for at most `max_s`.

        Raise PauseFailed if a task can't be paused, or if something else has resumed it.
        """
        pause, names = Pause(), frozenset(volumes)
        await self._wait_for_claims(names, only_pauses=False)
        with self._claim(names, is_pause=True):
            self._count_by_volume.update(names)
            freezer = self._freezer
            if freezer is None or not (containers := await freezer.find_writers(names)):
                yield pause
                return
            _mark(freezer, containers)
            # asyncio would kill the pauser if its start were cancelled.
            starting = asyncio.create_task(_start_pauser(freezer, str(max_s), containers))
            try:
                pauser = await asyncio.shield(starting)
                paused = await _read_report(pauser)
                errors: dict[str, str] = paused["errors"]
                pause.ends_at_s = paused["ends_at_s"]
                # A task that has just exited can't be paused, and needn't be.
                running = await freezer.find_writers(names) if errors else ()
                _raise_first("Can't pause", {c: errors[c] for c in errors if c in running})
                yield pause
            finally:
                report = await uninterrupted(_end_pause(freezer, starting, containers))
            pause.seconds = report["seconds"]
            _raise_first("Something has ended the pause of", report["errors"])

    @asynccontextmanager
    async def keep_running(self, task_id: str) -> AsyncGenerator[None]:
        """Wait until no pause covers the task, and let none begin during the block."""
        volumes = self._volumes_of(task_id)
        await self._wait_for_claims(volumes, only_pauses=True)
        with self._claim(volumes, is_pause=False):
            yield

    async def count_pauses(self, task_id: str) -> int:
        """Wait until no pause covers the task, and return a number that grows with each pause."""
        volumes = self._volumes_of(task_id)
        await self._wait_for_claims(volumes, only_pauses=True)
        return sum(self._count_by_volume[name] for name in volumes)

    async def resume_forgotten(self) -> None:
        """Resume the tasks that stayed paused, because an agent was killed with its pauser."""
        freezer = self._freezer
        if freezer is None or any(claim.is_pause for claim in self._claims):
            return
        if containers := [mark.name for mark in freezer.marks.glob("*")]:
            await _resume(freezer, containers)
            _unmark(freezer, containers)

    def _volumes_of(self, task_id: str) -> frozenset[str]:
        return frozenset(self._freezer.volumes_of(task_id) if self._freezer else ())

    async def _wait_for_claims(self, volumes: frozenset[str], *, only_pauses: bool) -> None:
        while others := [
            claim
            for claim in (self._claims if volumes else ())
            if claim.volumes & volumes and (claim.is_pause or not only_pauses)
        ]:
            await others[0].ended.wait()

    @contextmanager
    def _claim(self, volumes: frozenset[str], *, is_pause: bool) -> Generator[None]:
        claim = _Claim(volumes, is_pause)
        self._claims.add(claim)
        try:
            yield
        finally:
            self._claims.remove(claim)
            claim.ended.set()


def _mark(freezer: Freezer, containers: Collection[str]) -> None:
    freezer.marks.mkdir(parents=True, exist_ok=True)
    for container in containers:
        (freezer.marks / container).touch()


def _unmark(freezer: Freezer, containers: Collection[str]) -> None:
    for container in containers:
        with suppress(OSError):
            (freezer.marks / container).unlink()


async def _start_pauser(freezer: Freezer, mode: str, containers: Collection[str]) -> Process:
    # In its own session, the pauser survives a signal to the agent's process group.
    return await asyncio.create_subprocess_exec(
        sys.executable, "-I", "-S", _PAUSER, mode, json.dumps(freezer.engine()), *containers,
        stdin=PIPE, stdout=PIPE, stderr=DEVNULL, start_new_session=True,
    )  # fmt: skip


async def _resume(freezer: Freezer, containers: Collection[str]) -> None:
    await (await _start_pauser(freezer, "resume", containers)).communicate(b"")


async def _read_report(pauser: Process) -> dict[str, Any]:
    assert pauser.stdout is not None
    if line := await pauser.stdout.readline():
        return json.loads(line)
    raise PauseFailed("The process that pauses the tasks was killed.")


async def _end_pause(
    freezer: Freezer, starting: Awaitable[Process], containers: Collection[str]
) -> dict[str, Any]:
    """Resume the containers, and return the pauser's last report."""
    pauser = await starting
    assert pauser.stdin is not None
    pauser.stdin.close()
    lines = (await pauser.communicate())[0].splitlines()
    report: dict[str, Any] = {} if pauser.returncode else json.loads(lines[-1])
    if not report or report["errors"]:
        # The marks stay, so that the next agent tries it again.
        await _resume(freezer, containers)
    else:
        _unmark(freezer, containers)
    if not report:
        raise PauseFailed("The process that pauses the tasks was killed.")
    return report


def _raise_first(what: str, error_by_container: Mapping[str, str]) -> None:
    for container, error in error_by_container.items():
        raise PauseFailed(f"{what} container {container[:12]}: {error}")
