"""A log archive with stand-ins for the agent's task state machines."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from swarm import api
from swarm.worker.logs.archive import LogArchive
from swarm.worker.logs.batches import query_of
from swarm.worker.logs.queries import send_older_logs, send_task_log


class ArchiveSite:
    def __init__(self, folder: Path, runtime: Any) -> None:
        self.folder, self.runtime = folder, runtime
        self.machines: dict[str, Any] = {}
        self.archive = LogArchive(folder, runtime, self.machines)
        self.missing_until_ns = 0
        self.lines: list[bytes] = []

    def add_task(self, task_id: str, service_id: str = "web", **log_options: str) -> Path:
        spec = api.ServiceSpec()
        spec.task.log_driver.options.update(log_options)
        task = api.Task(id=task_id, service_id=service_id, slot=1)
        self.machines[task_id] = SimpleNamespace(
            task=task, spec=spec, has_output=True, may_run=True
        )
        self.archive.open_log(task_id)
        return self.archive.folder_of(task_id)

    async def remove_task(self, task_id: str) -> None:
        self.machines[task_id].may_run = False
        await self.archive.finish_log(task_id)
        self.archive.release_log(task_id)
        del self.machines[task_id]

    async def restart(self) -> None:
        await self.archive.close()
        self.archive = LogArchive(self.folder, self.runtime, self.machines)

    async def read_task(self, task_id: str, tail: int = -1, **options: Any) -> list[bytes]:
        batches: list[api.LogBatch] = []

        async def send(batch: api.LogBatch) -> None:
            batches.append(batch)

        query = query_of(api.LogOptions(tail=tail, **options))
        try:
            await send_task_log(self.archive, "n1", task_id, query, send)
        finally:
            self.lines = self._list_lines(batches)
        return self.lines

    async def read_older(
        self, service_id: str = "web", tail: int = -1, found: int = 0, **options: Any
    ) -> list[bytes]:
        batches: list[api.LogBatch] = []

        async def send(answer: api.OlderLogBatch) -> None:
            batches.append(answer.batch)

        request = api.OlderLogsRequest(
            service_ids=[service_id],
            known_task_ids=self.machines,
            options=api.LogOptions(tail=tail, **options),
            found_by_service={service_id: found},
        )
        await send_older_logs(self.archive, request, send)
        return self._list_lines(batches)

    def _list_lines(self, batches: list[api.LogBatch]) -> list[bytes]:
        self.missing_until_ns = max((batch.missing_until_ns for batch in batches), default=0)
        return [line.data for batch in batches for line in batch.lines]
