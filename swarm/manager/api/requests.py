"""Building blocks of control API methods: linearizable reads, and writes on the leader."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from typing import TypeVar, cast

from swarm import api
from swarm.manager.api.forwarding import Forwarding
from swarm.manager.api.interceptor import Context
from swarm.manager.core import requests
from swarm.manager.manager import Manager

# A read fails if it finds no leader within this time.
READ_TIMEOUT_S = 5.0
# Give up this long before the caller's deadline, so it gets a reason and not just a timeout.
_ANSWER_S = 0.3
# This many rows take a few milliseconds. Blocking the event loop for long can cost leadership.
_ROWS_PER_TURN = 500

_Row = TypeVar("_Row")


class ControlRequests:
    """Base class for the groups of control API methods."""

    def __init__(self, manager: Manager, forwarding: Forwarding) -> None:
        self.manager = manager
        self.forwarding = forwarding

    async def read(self, context: Context) -> None:
        """Wait until the local store has everything that was committed before this call."""
        remaining = cast("float | None", context.time_remaining())
        patience_s = READ_TIMEOUT_S if remaining is None else max(0.0, remaining - _ANSWER_S)
        await self.manager.read(min(patience_s, READ_TIMEOUT_S))

    async def commit(self, request_id: str, build: Callable[[], api.Transaction]) -> api.Verdict:
        """Propose the transaction from `build`, with the retries of `core.requests.commit`."""
        attempts = requests.commit(request_id, lambda: self.manager.store, build)
        try:
            transaction = next(attempts)
            while True:
                transaction = attempts.send(await self.manager.propose(transaction))
        except StopIteration as done:
            return cast("api.Verdict", done.value)

    def is_done(self, request_id: str) -> bool:
        """Return True if an earlier attempt of this request has already succeeded."""
        return requests.earlier_success(self.manager.store, request_id) is not None


def index_of(request: api.UpdateServiceRequest | api.UpdateNodeRequest) -> int | None:
    """Return the request's `--check-index` value, or None if it is not set."""
    return request.check_index if request.HasField("check_index") else None


async def cooperative_iter(
    rows: Iterable[_Row], per_turn: int = _ROWS_PER_TURN
) -> AsyncIterator[_Row]:
    """Iterate over a copy of the rows, yielding to the event loop every `per_turn` rows."""
    for taken, row in enumerate(list(rows), 1):
        yield row
        if taken % per_turn == 0:
            await asyncio.sleep(0)
