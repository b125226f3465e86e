"""What the control methods share: linearizable reads, and changes made on the leader."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from typing import TypeVar, cast

from swarm import api
from swarm.manager.api.forwarding import Forwarding
from swarm.manager.api.interceptor import Context
from swarm.manager.core import requests
from swarm.manager.manager import Manager

# A read that finds no leader for this long says so.
READ_TIMEOUT_S = 5.0
# As long before the caller's deadline, so that it is told why.
_ANSWER_S = 0.3
# Some milliseconds' worth: a manager that makes an answer of thousands at once leads no longer.
_ROWS_PER_TURN = 500

_Row = TypeVar("_Row")


class ControlRequests:
    """Base of the control API's nouns."""

    def __init__(self, manager: Manager, forwarding: Forwarding) -> None:
        self.manager = manager
        self.forwarding = forwarding

    async def read(self, context: Context) -> None:
        """After this the store holds all that was committed before the request came."""
        remaining = cast("float | None", context.time_remaining())
        patience_s = READ_TIMEOUT_S if remaining is None else max(0.0, remaining - _ANSWER_S)
        await self.manager.read(min(patience_s, READ_TIMEOUT_S))

    async def commit(self, request_id: str, build: Callable[[], api.Transaction]) -> api.Verdict:
        """The verdict of the attempt that took effect (`core.requests.commit`)."""
        attempts = requests.commit(request_id, lambda: self.manager.store, build)
        try:
            transaction = next(attempts)
            while True:
                transaction = attempts.send(await self.manager.propose(transaction))
        except StopIteration as done:
            return cast("api.Verdict", done.value)

    def is_done(self, request_id: str) -> bool:
        """Did an earlier asking of this request take effect?"""
        return requests.earlier_success(self.manager.store, request_id) is not None


def index_of(request: api.UpdateServiceRequest | api.UpdateNodeRequest) -> int | None:
    """The store's revision after which nobody may have changed it; None: any."""
    return request.check_index if request.HasField("check_index") else None


async def cooperative_iter(
    rows: Iterable[_Row], per_turn: int = _ROWS_PER_TURN
) -> AsyncIterator[_Row]:
    """As they are now; what else the manager has to do is done in between."""
    for taken, row in enumerate(list(rows), 1):
        yield row
        if taken % per_turn == 0:
            await asyncio.sleep(0)
