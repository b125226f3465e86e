"""Lets a part of a stack's backup wait for the other parts (docs/design/backups.md)."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable

from swarm import api


class Barrier:
    """`report` tells the leader what the step waits for. Without it, every stage is open."""

    def __init__(self, report: Callable[[api.BackupBarrier], None] | None = None) -> None:
        self._report = report
        self._stage = api.BACKUP_STAGE_FIRST_PASS
        self._opened = asyncio.Future[bool]()

    def request_stage(self, stage: api.BackupStage.ValueType) -> asyncio.Future[bool]:
        """Ask for a stage, unless that is done. The result says whether the part is together."""
        if stage != self._stage:
            self._stage, self._opened = stage, asyncio.Future[bool]()
            if self._report is None:
                self.open_stage(stage, is_together=True)
            else:
                pause_id = secrets.token_hex(8) if stage == api.BACKUP_STAGE_RESUME else ""
                self._report(api.BackupBarrier(stage=stage, pause_id=pause_id))
        return self._opened

    def open_stage(self, stage: api.BackupStage.ValueType, *, is_together: bool) -> None:
        if stage == self._stage and not self._opened.done():
            self._opened.set_result(is_together)
