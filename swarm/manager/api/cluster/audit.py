"""Control API methods for the audit log, and the recording of refusals."""

import asyncio
import logging
import time
from collections.abc import AsyncIterator

import grpc.aio

from swarm import api
from swarm.host.background import Background, cooperative_iter
from swarm.manager.api.calls.callers import CallContext
from swarm.manager.api.calls.requests import MANAGER, ControlRequests, on_leader
from swarm.manager.core.requests import audit, rights
from swarm.manager.core.store.audit import author_of
from swarm.manager.errors import Unavailable

log = logging.getLogger(__name__)

_PAGE = 500
_FOLLOW_PERIOD_S = 0.25
# Each author gets one record of refusals in this time, so that a flood can't fill the Raft log.
_REFUSAL_PERIOD_S = 1.0
# A refused caller waits at most this long for the record, which is then kept for another try.
_REFUSAL_TIMEOUT_S = 2.0


class AuditMethods(ControlRequests):
    async def Audit(
        self, request: api.AuditRequest, context: CallContext
    ) -> AsyncIterator[api.AuditResponse]:
        await self.read(context)
        user = rights.user_of(self.store, context.caller)
        records, last_number = await self._find_records(user, request, request.after_number)
        if request.HasField("tail"):
            del records[: max(0, len(records) - request.tail)]
        while True:
            for start in range(0, len(records), _PAGE):
                page = records[start : start + _PAGE]
                yield api.AuditResponse(records=page, last_number=page[-1].number)
            yield api.AuditResponse(last_number=last_number)
            if not request.follow:
                return
            records = []
            while not records:
                await asyncio.sleep(_FOLLOW_PERIOD_S)
                records, last_number = await self._find_records(user, request, last_number)

    async def _find_records(
        self, user: api.User, request: api.AuditRequest, after_number: int
    ) -> tuple[list[api.AuditRecord], int]:
        """Return the matching records that the user may see, and the log's last number."""
        last_number = self.store.audit.last_number
        found: list[api.AuditRecord] = []
        async for stored in cooperative_iter(self.store.audit.records_after(after_number)):
            record = stored.to_message()
            if _matches(record, request) and audit.may_read(user, record):
                found.append(record)
        return found, last_number

    @on_leader
    async def AppendAudit(
        self, request: api.AppendAuditRequest, caller: api.Caller
    ) -> api.AppendAuditResponse:
        await self.commit(caller, request.request_id, lambda: api.Transaction(audit=request.record))
        return api.AppendAuditResponse()

    async def append_record(self, record: api.AuditRecord, context: CallContext) -> None:
        """Commit a record by itself. This fails if the caller's rights have been taken away."""
        await self.AppendAudit(api.AppendAuditRequest(record=record), context)


def _matches(record: api.AuditRecord, request: api.AuditRequest) -> bool:
    # The author of "root for anna" is found under both names.
    return (
        record.at_ns >= request.since_ns
        and not audit.is_bookkeeping(record)
        and (not request.user or request.user in record.caller.who.split(" ")[::2])
        and (not request.stack or request.stack in record.stacks)
        and (record.refused or not request.only_refused)
    )


class RefusalRecorder:
    """Commits an author's first refusal immediately, and then the newest one every second.

    That record counts the refusals that were left out.
    """

    def __init__(self, control: AuditMethods, background: Background) -> None:
        self._control = control
        self._background = background
        # An author is listed while their refusals are held back. None means that none is waiting.
        self._waiting_by_author: dict[str, api.AuditRecord | None] = {}

    async def record_refusal(self, record: api.AuditRecord) -> None:
        author = author_of(record.caller)
        if author in self._waiting_by_author:
            self._hold_back(author, record)
            return
        self._waiting_by_author[author] = None
        committed = asyncio.Event()
        self._background.spawn(self._commit_periodically(author, record, committed))
        await committed.wait()

    def _hold_back(self, author: str, record: api.AuditRecord) -> None:
        if (other := self._waiting_by_author[author]) is not None:
            record.more_refusals += 1 + other.more_refusals
        self._waiting_by_author[author] = record

    async def _commit_periodically(
        self, author: str, first: api.AuditRecord, committed: asyncio.Event
    ) -> None:
        record: api.AuditRecord | None = first
        try:
            while record is not None:
                context = CallContext(MANAGER, deadline=time.monotonic() + _REFUSAL_TIMEOUT_S)
                try:
                    async with asyncio.timeout(_REFUSAL_TIMEOUT_S):
                        await self._control.append_record(record, context)
                except (TimeoutError, Unavailable, grpc.aio.AioRpcError) as error:
                    log.debug("A refusal isn't in the audit log yet: %s", error)
                    self._hold_back(author, record)
                committed.set()
                await asyncio.sleep(_REFUSAL_PERIOD_S)
                record, self._waiting_by_author[author] = self._waiting_by_author[author], None
        finally:
            committed.set()
            del self._waiting_by_author[author]
