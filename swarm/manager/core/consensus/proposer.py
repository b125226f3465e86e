"""Group commit: batch waiting transactions into one log entry, each with its own result.

Transactions that arrive while an entry is in flight go into the next one. Under load, several
entries are pipelined. If leadership is lost, the outcome of in-flight transactions is unknown, and
clients retry them with the same request id.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from swarm import api
from swarm.manager.core.effects import Answer
from swarm.manager.core.store.grouping import BATCH_BYTES_MAX, BATCH_CHANGES_MAX

# While a log entry is being committed, another is proposed only if this many transactions are
# waiting. Every entry has a fixed cost, so larger batches are cheaper.
_PIPELINE_BATCH_MIN = 32
_IN_FLIGHT_MAX = 4
_WAITING_MAX = 10_000

NOBODY = 0


@dataclass(slots=True)
class _InFlight:
    index: int
    tokens: list[int]


class Proposer:
    def __init__(self) -> None:
        self._waiting: deque[tuple[int, api.Transaction]] = deque()
        self._in_flight: deque[_InFlight] = deque()
        # The number of transactions for which a client is waiting.
        self._awaited = 0

    def add(self, token: int, transaction: api.Transaction) -> bool:
        """Queue a transaction, or return False if the queue is full.

        Pass the token NOBODY if no reply is needed.
        """
        if len(self._waiting) >= _WAITING_MAX:
            return False
        self._waiting.append((token, transaction))
        self._awaited += token != NOBODY
        return True

    @property
    def has_waiters(self) -> bool:
        return self._awaited > 0

    @property
    def wants_to_propose(self) -> bool:
        if not self._in_flight:
            return bool(self._waiting)
        return len(self._waiting) >= _PIPELINE_BATCH_MIN and len(self._in_flight) < _IN_FLIGHT_MAX

    def next_batch(self, now_ns: int) -> tuple[api.LogPayload, list[int]]:
        """Dequeue as many transactions as fit in a log entry. Return the entry and their tokens."""
        payload = api.LogPayload(proposed_at_ns=now_ns)
        tokens: list[int] = []
        size = changes = 0
        while self._waiting:
            token, transaction = self._waiting[0]
            size += transaction.ByteSize()
            changes += len(transaction.changes)
            if tokens and (size > BATCH_BYTES_MAX or changes > BATCH_CHANGES_MAX):
                break
            self._waiting.popleft()
            payload.transactions.append(transaction)
            tokens.append(token)
        return payload, tokens

    def mark_proposed(self, index: int, tokens: list[int]) -> None:
        self._in_flight.append(_InFlight(index, tokens))

    def put_back(self, payload: api.LogPayload, tokens: list[int]) -> None:
        """Put a batch back at the front of the queue after Raft has dropped it."""
        self._waiting.extendleft(zip(reversed(tokens), reversed(payload.transactions), strict=True))

    def reject_batch(self, tokens: Sequence[int], why: str) -> list[Answer]:
        """Return rejections for a batch of transactions that can never be proposed."""
        result = api.Result(code=api.RESULT_PRECONDITION, message=why, rejected=True)
        return self._answer_clients(tokens, [result] * len(tokens))

    def on_applied(self, index: int, results: Sequence[api.Result]) -> list[Answer]:
        """Return the replies for an applied entry, if this proposer created it."""
        if not self._in_flight or self._in_flight[0].index != index:
            return []
        return self._answer_clients(self._in_flight.popleft().tokens, results)

    def _answer_clients(self, tokens: Sequence[int], results: Sequence[api.Result]) -> list[Answer]:
        answers = [
            Answer(token, result)
            for token, result in zip(tokens, results, strict=True)
            if token != NOBODY
        ]
        self._awaited -= len(answers)
        return answers

    def lost_leadership(self) -> list[Answer]:
        """Reject queued transactions, and report an unknown outcome for those already proposed."""
        answers = [
            Answer(token, None)
            for entry in self._in_flight
            for token in entry.tokens
            if token != NOBODY
        ]
        answers += [
            Answer(token, None, refused="leadership was lost before it was proposed")
            for token, _ in self._waiting
            if token != NOBODY
        ]
        self._in_flight.clear()
        self._waiting.clear()
        self._awaited = 0
        return answers
