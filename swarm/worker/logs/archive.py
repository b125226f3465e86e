"""Keeps the log of each task of this node, also after the task is gone, within a budget."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

from swarm.host.background import Background, cancel_and_wait
from swarm.host.uninterrupted import finish_in_thread
from swarm.model.limits import LOGGED_SERVICES_MAX
from swarm.worker.core.machine import log_retention
from swarm.worker.core.machine.log_retention import LOG_AGE_NS, TaskLog
from swarm.worker.core.tasks.task import TaskStateMachine
from swarm.worker.logs.copier import LogCopier
from swarm.worker.logs.folder import LogFolder
from swarm.worker.runtime.driver import Runtime, RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.log_files.limits import LogLimits, log_limits

log = logging.getLogger(__name__)

_PASS_INTERVAL_S = 10.0
# Unless the budget is exceeded or a task has gone, the logs are examined only this often.
_EXAMINE_INTERVAL_S = 600.0
# A reader or a task's removal waits this long for the newest lines. Copying 30 MB takes far less.
_CATCH_UP_TIMEOUT_S = 60.0

FindRemoved = Callable[[Sequence[str]], Awaitable[Collection[str]]]


class LogArchive:
    """`adopt_log` gets a present task's id and folder, and moves an older version's files there."""

    def __init__(
        self,
        path: Path,
        runtime: Runtime,
        tasks: Mapping[str, TaskStateMachine],
        adopt_log: Callable[[str, Path], None] = lambda _task_id, _folder: None,
    ) -> None:
        self._folder = LogFolder(path)
        self._runtime = runtime
        self._machine_by_id = tasks
        self._adopt_log = adopt_log
        # This is the node's setting. With 0, the size of the disk decides.
        self.budget_bytes = 0
        self.service_ids: list[str] = []
        self._log_by_task: dict[str, TaskLog] = {}
        self._deleted_ns_by_service: dict[str, int] = {}
        # These tasks still have their containers.
        self._present_ids: set[str] = set()
        self._copier_by_task: dict[str, LogCopier] = {}
        self._copying_by_task: dict[str, asyncio.Task[None]] = {}
        self._background = Background()
        self._loading = self._background.spawn(self._load())
        self._examine_at = 0.0

    @property
    def size_bytes(self) -> int:
        return sum(one.size_bytes for one in self._log_by_task.values())

    def folder_of(self, task_id: str) -> Path:
        return self._folder.path / task_id

    def is_present(self, task_id: str) -> bool:
        """Return True if the task still has its container, so that its log may grow."""
        return task_id in self._present_ids

    async def _load(self) -> None:
        logs, self._deleted_ns_by_service = await asyncio.to_thread(self._folder.load)
        for one in logs:
            opened = self._log_by_task.setdefault(one.task_id, one)
            opened.segments = opened.segments or one.segments

    async def close(self) -> None:
        await self._background.cancel()
        for copier in self._copier_by_task.values():
            copier.close()

    def open_log(self, task_id: str) -> None:
        """Keep a task's log from now on. Call this before it starts. It may raise RuntimeFailed."""
        machine = self._machine_by_id.get(task_id)
        if task_id in self._present_ids or machine is None or machine.spec is None:
            return
        limits = LogLimits()
        with suppress(ValueError):  # Docker has accepted an option that we can't read.
            limits = log_limits(machine.spec.task.log_driver)
        kept = TaskLog(task_id, machine.task.service_id, machine.task.slot)
        folder = self.folder_of(task_id)
        try:
            self._folder.create_log(kept)
            is_direct = self._runtime.write_log_to(task_id, folder)
        except OSError as error:
            raise RuntimeFailed(f"cannot create the task's log: {error.strerror}") from None
        if not is_direct and limits.segments_max != 0:
            self._copier_by_task[task_id] = LogCopier(self._runtime, task_id, folder, limits)
        self._log_by_task.setdefault(task_id, kept)
        self._present_ids.add(task_id)

    def watch_log(self, task_id: str) -> None:
        """Make sure that the lines of a task that has started keep arriving."""
        with suppress(RuntimeFailed):  # The next pass tries again.
            self.open_log(task_id)
        if task_id in self._present_ids:
            self._adopt_log(task_id, self.folder_of(task_id))
        if (copier := self._copier_by_task.get(task_id)) and task_id not in self._copying_by_task:
            copying = copier.run(partial(self._may_run, task_id))
            self._copying_by_task[task_id] = self._background.spawn(copying)

    def note_end(self, task_id: str) -> None:
        if copier := self._copier_by_task.get(task_id):
            copier.hurry()

    async def finish_log(self, task_id: str) -> None:
        """Save a task's last lines. Call this before its container is removed."""
        self._watch_if_started(task_id)
        if (copier := self._copier_by_task.get(task_id)) is None:
            return
        earlier = self._copying_by_task.get(task_id)

        async def copy_rest() -> None:
            await cancel_and_wait(earlier)
            with suppress(RuntimeFailed, RuntimeRefused):  # It may never have started.
                await _catch_up_in_time(copier, has_ended=True)

        # Followers continue until this copy has ended.
        copying = self._copying_by_task[task_id] = self._background.spawn(copy_rest())
        await copying

    def release_log(self, task_id: str) -> None:
        """Record that a task's container is gone."""
        if copying := self._copying_by_task.pop(task_id, None):
            copying.cancel()
        if copier := self._copier_by_task.pop(task_id, None):
            machine = self._machine_by_id.get(task_id)
            if machine is not None and machine.has_output:
                copier.abandon()
            copier.close()
        if task_id in self._present_ids:
            self._present_ids.remove(task_id)
            self._log_by_task[task_id].segments = self._folder.list_segments(task_id)
            self._examine_at = 0.0

    @asynccontextmanager
    async def use_log(
        self, task_id: str, *, follow: bool
    ) -> AsyncGenerator[tuple[Path, Callable[[], bool]]]:
        """Yield the folder with all lines so far, and a function that says if no more will come.

        Raise RuntimeFailed if the task is unknown. If the runtime doesn't give the newest lines,
        raise its error after the block.
        """
        self._watch_if_started(task_id)
        if task_id not in self._log_by_task:
            await asyncio.wait([self._loading])
        if task_id not in self._log_by_task and task_id not in self._machine_by_id:
            raise RuntimeFailed("It is no longer on this node.")
        copier = self._copier_by_task.get(task_id)

        def has_ended() -> bool:
            if task_id in self._present_ids:
                self._adopt_log(task_id, self.folder_of(task_id))
            copying = self._copying_by_task.get(task_id)
            return not self._may_run(task_id) and (copying is None or copying.done())

        if copier is None:
            yield self.folder_of(task_id), has_ended
            return
        copier.followers += follow
        copier.hurry()
        try:
            failure = None
            try:
                await _catch_up_in_time(copier, has_ended=not self._may_run(task_id))
            except (RuntimeFailed, RuntimeRefused) as error:
                failure = error
            yield self.folder_of(task_id), has_ended
            if failure:
                raise failure
        finally:
            copier.followers -= follow

    async def list_logs(self, service_ids: Collection[str]) -> list[TaskLog]:
        """Return the services' logs that may have lines, oldest first."""
        await asyncio.wait([self._loading])
        logs = [one for one in self._log_by_task.values() if one.service_id in service_ids]
        for one in logs:
            if one.task_id in self._present_ids:
                one.segments = self._folder.list_segments(one.task_id)
        return sorted(logs, key=lambda one: one.written_at_ns)

    def deleted_until_ns(self, service_id: str) -> int:
        """Return the time of the last line in the service's deleted logs, or 0 if there is none."""
        return self._deleted_ns_by_service.get(service_id, 0)

    def expired_until_ns(self, task_id: str) -> int:
        """Return a time after a known task's last line if its whole log was deleted, or else 0."""
        machine = self._machine_by_id.get(task_id)
        if machine is None or machine.may_run or task_id in self._log_by_task:
            return 0
        until_ns = self.deleted_until_ns(machine.task.service_id)
        return until_ns if until_ns > machine.task.meta.created_at_ns else 0

    async def run(self, find_removed: FindRemoved, report: Callable[[], None]) -> None:
        """Delete old logs until cancelled. `report` is called when `service_ids` has changed."""
        await asyncio.wait([self._loading])
        while True:
            if (service_ids := self._list_services()) != self.service_ids:
                self.service_ids = service_ids
                report()
            await asyncio.sleep(_PASS_INTERVAL_S)
            try:
                await self.clean_up(find_removed)
            except OSError as error:
                log.warning("Old logs can't be deleted: %s", error)

    async def clean_up(self, find_removed: FindRemoved) -> None:
        """Delete the logs of removed services, expired segments, and those over the budget."""
        await asyncio.wait([self._loading])
        for task_id in list(self._machine_by_id):
            self._watch_if_started(task_id)
        present = [self._log_by_task[task_id] for task_id in self._present_ids]
        listed = await asyncio.to_thread(
            lambda: [self._folder.list_segments(one.task_id) for one in present]
        )
        for one, segments in zip(present, listed, strict=True):
            one.segments = segments if one.task_id in self._present_ids else one.segments
        size_bytes = self.size_bytes
        budget = log_retention.choose_budget(
            self.budget_bytes, *self._folder.measure_disk(), size_bytes
        )
        is_due = time.monotonic() >= self._examine_at
        if is_due or size_bytes > budget:
            await self._delete_segments(budget)
        if is_due:
            self._examine_at = time.monotonic() + _EXAMINE_INTERVAL_S
            await self._forget_services(find_removed)

    async def _delete_segments(self, budget_bytes: int) -> None:
        logs = self._log_by_task.values()
        # A task that the agent hasn't yet compared with its runtime may be running.
        present_ids = self._present_ids | set(filter(self._may_run, self._machine_by_id))
        chosen = [*log_retention.choose_deletions(logs, present_ids, budget_bytes, time.time_ns())]
        deleted_ns_by_service: dict[str, int] = {}
        for one, segment in chosen:
            one.segments.remove(segment)
            if not one.segments:
                before_ns = self.deleted_until_ns(one.service_id)
                until_ns = self._deleted_ns_by_service[one.service_id] = max(
                    before_ns, segment.written_at_ns
                )
                deleted_ns_by_service[one.service_id] = until_ns
        empty = [one for one in logs if not one.segments and one.task_id not in present_ids]

        def delete() -> None:
            for service_id, until_ns in deleted_ns_by_service.items():
                self._folder.mark_deleted(service_id, until_ns)
            for one, segment in chosen:
                self._folder.delete_segment(one.task_id, segment.number)

        await finish_in_thread(delete)
        await self._delete_logs(empty)

    async def _forget_services(self, find_removed: FindRemoved) -> None:
        """Forget the removed services, and those whose last log was deleted long ago."""
        used = {machine.task.service_id for machine in self._machine_by_id.values()}
        unused = [key for key in self._list_services() if key not in used]
        removed = set(await find_removed(unused) if unused else ())
        await self._delete_logs([x for x in self._log_by_task.values() if x.service_id in removed])
        logged = {one.service_id for one in self._log_by_task.values()}
        for service_id, until_ns in list(self._deleted_ns_by_service.items()):
            is_old = service_id not in logged and until_ns < time.time_ns() - 2 * LOG_AGE_NS
            if is_old or service_id in removed:
                del self._deleted_ns_by_service[service_id]
                self._folder.mark_deleted(service_id, 0)

    async def _delete_logs(self, logs: Sequence[TaskLog]) -> None:
        gone = [one.task_id for one in logs if one.task_id not in self._present_ids]
        for task_id in gone:
            del self._log_by_task[task_id]
        await finish_in_thread(lambda: list(map(self._folder.delete_log, gone)))

    def _list_services(self) -> list[str]:
        """Return the services with lines or deleted lines. If there are too many, the newest."""
        newest_ns = dict(self._deleted_ns_by_service)
        for one in self._log_by_task.values():
            if one.segments:
                newest_ns[one.service_id] = max(newest_ns.get(one.service_id, 0), one.written_at_ns)
        return sorted(sorted(newest_ns, key=newest_ns.__getitem__)[-LOGGED_SERVICES_MAX:])

    def _may_run(self, task_id: str) -> bool:
        machine = self._machine_by_id.get(task_id)
        return machine is not None and machine.may_run

    def _watch_if_started(self, task_id: str) -> None:
        if (machine := self._machine_by_id.get(task_id)) and machine.has_output:
            self.watch_log(task_id)


async def _catch_up_in_time(copier: LogCopier, *, has_ended: bool) -> None:
    try:
        async with asyncio.timeout(_CATCH_UP_TIMEOUT_S):
            await copier.catch_up(has_ended=has_ended)
    except TimeoutError:
        raise RuntimeFailed("The runtime didn't send the newest lines in time.") from None
