"""Linearizable reads, batched into ReadIndex rounds (Raft dissertation, section 6.4).

Leases are not used, because a paused clock must not cause a stale read.
"""

from dataclasses import dataclass, field

# A ReadIndex round is retried after this many ticks, in case its messages were lost.
_ROUND_TICKS = 10
_ROUNDS_MAX = 4


@dataclass(slots=True)
class _Round:
    context: bytes
    tokens: list[int]
    asked_at_tick: int


@dataclass(slots=True)
class Reads:
    """The pending linearizable reads of one manager.

    `nonce` is eight random bytes that keep ReadIndex contexts unique across restarts.
    """

    nonce: bytes
    _waiting: list[int] = field(default_factory=list[int])
    _rounds: dict[bytes, _Round] = field(default_factory=dict[bytes, _Round])
    _confirmed: list[tuple[int, list[int]]] = field(default_factory=list[tuple[int, list[int]]])
    _counter: int = 0
    _tick: int = 0

    def add(self, token: int) -> None:
        self._waiting.append(token)

    def tick(self) -> None:
        """Requeue the reads whose ReadIndex round has timed out."""
        self._tick += 1
        late = [
            round_
            for round_ in self._rounds.values()
            if self._tick - round_.asked_at_tick > _ROUND_TICKS
        ]
        for round_ in late:
            del self._rounds[round_.context]
            self._waiting.extend(round_.tokens)

    def lost_leader(self) -> None:
        """Requeue all unconfirmed reads, so that they are sent to the next leader."""
        for round_ in self._rounds.values():
            self._waiting.extend(round_.tokens)
        self._rounds.clear()

    def next_context(self) -> bytes | None:
        """Start a ReadIndex round for the waiting reads and return its unique id.

        Return None if no reads are waiting or too many rounds are in progress.
        """
        if not self._waiting or len(self._rounds) >= _ROUNDS_MAX:
            return None
        self._counter += 1
        context = self.nonce + self._counter.to_bytes(8, "big")
        self._rounds[context] = _Round(context, self._waiting, self._tick)
        self._waiting = []
        return context

    def confirm_round(self, context: bytes, index: int) -> None:
        """Record the commit index that the leader returned for a ReadIndex round."""
        round_ = self._rounds.pop(context, None)
        if round_ is not None:
            self._confirmed.append((index, round_.tokens))

    def pop_ready(self, applied: int) -> list[int]:
        """Return the tokens of the reads that were waiting for a log index up to `applied`."""
        if not self._confirmed:
            return []
        tokens = [t for index, tokens in self._confirmed if index <= applied for t in tokens]
        self._confirmed = [item for item in self._confirmed if item[0] > applied]
        return tokens
