"""A linearizability checker for simulated and real histories (Herlihy and Wing, 1990).

Each key is a register that holds a value or None. A history file has one JSON object per line:

    {"client": "c1", "op": "cas", "key": "web", "expected": "a", "value": "b",
     "called_at": 1.25, "returned_at": 1.31, "outcome": "ok"}

- `op` is "read" (saw `value`), "write" (sets `value`) or "cas" (sets `value` if the key holds
  `expected`). A creation expects null, and a removal writes null.
- `called_at` and `returned_at` are seconds on one shared clock, such as CLOCK_MONOTONIC.
  `returned_at` is null if unknown.
- `outcome` is "ok", "fail" (had no effect) or "unknown" (may take effect at any later time).

The check is strongest if every written value is unique. To check files, run `python -m
simulator.linearizability FILE...`, which exits with 1 on a violation.

Keys are checked independently with Lowe's just-in-time linearization ("Testing for
linearizability", 2017). The checker tracks every possible state of the register over time. It
applies writes as late as possible and reads as early as possible. If no state remains, the history
is not linearizable.
"""

from __future__ import annotations

import json
import sys
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from enum import IntEnum, StrEnum
from pathlib import Path

Value = str | int | None

# Give up if a key has more possible states than this. Many concurrent writes can cause that.
_POSSIBILITIES_MAX = 40_000


class Op(StrEnum):
    READ = "read"
    WRITE = "write"
    CAS = "cas"


class Result(StrEnum):
    OK = "ok"
    FAIL = "fail"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Operation:
    """One client operation on one key. The module docstring describes the fields."""

    client: str
    op: Op
    key: str
    value: Value
    called_at: float
    returned_at: float | None = None
    outcome: Result = Result.OK
    expected: Value = None

    def to_json(self) -> str:
        return json.dumps(asdict(self))

    @staticmethod
    def from_json(line: str) -> Operation:
        """Parse one line of a history file. Raise ValueError if it is malformed."""
        try:
            fields = json.loads(line)
            fields["op"], fields["outcome"] = Op(fields["op"]), Result(fields["outcome"])
            operation = Operation(**fields)
        except (TypeError, KeyError, ValueError) as error:
            raise ValueError(f"not an operation ({error}): {line.strip()[:80]}") from error
        if operation.outcome is Result.OK and operation.returned_at is None:
            raise ValueError(f"an operation that is ok has returned: {line.strip()[:80]}")
        return operation

    def __str__(self) -> str:
        end = "" if self.returned_at is None else f"{self.returned_at:.4f}"
        what = f"{self.op} {self.key} {self.value!r}"
        if self.op is Op.CAS:
            what = f"{self.op} {self.key} {self.expected!r} to {self.value!r}"
        return f"[{self.called_at:.4f}..{end}] {self.client} {what} {self.outcome}"


@dataclass(frozen=True, slots=True)
class Anomaly:
    """An operation whose result no valid ordering can explain.

    `possible` lists the values that the key could have held just before. `around` lists concurrent
    and recent operations.
    """

    operation: Operation
    possible: tuple[Value, ...]
    around: tuple[Operation, ...]

    def __str__(self) -> str:
        values = ", ".join(map(repr, self.possible))
        around = "; ".join(map(str, self.around))
        return (
            f"no order explains {self.operation}: the value was {values} before. Around: {around}"
        )


class TooComplexError(Exception):
    """The history has too many concurrent writes to one key to be checked."""


def check(
    history: Iterable[Operation], initial: Mapping[str, Value] | None = None
) -> Anomaly | None:
    """Return the first anomaly, or None if the history is linearizable.

    `initial` gives the starting values of keys, which default to None.
    """
    by_key: defaultdict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        by_key[operation.key].append(operation)
    for key, operations in by_key.items():
        anomaly = _Register(operations, (initial or {}).get(key)).check()
        if anomaly is not None:
            return anomaly
    return None


def load(path: Path) -> list[Operation]:
    """Read a history file. Raise ValueError with the line number if it is malformed."""
    operations: list[Operation] = []
    with path.open() as lines:
        for number, line in enumerate(lines, 1):
            if not line.strip():
                continue
            try:
                operations.append(Operation.from_json(line))
            except ValueError as error:
                raise ValueError(f"{path}, line {number}: {error}") from error
    return operations


class _Moment(IntEnum):
    """Kinds of history events, in the order used to break ties between equal timestamps."""

    CALL = 0
    RETURN = 1
    FORGOTTEN = 2


# One possible state of a key: its value, and the unfinished operations that have taken effect.
_Possibility = tuple[Value, frozenset[int]]


class _Register:
    """Checks the history of one key. Operations are numbered in the order they were called."""

    def __init__(self, operations: list[Operation], initial: Value) -> None:
        self._operations = sorted(_relevant_operations(operations), key=lambda o: o.called_at)
        self._reads: dict[int, Operation] = {}
        # Writes that are still pending or whose outcome is unknown.
        self._writes: dict[int, Operation] = {}
        self._unknown: set[int] = set()
        self._possible: set[_Possibility] = {(initial, frozenset())}

    def check(self) -> Anomaly | None:
        for _, moment, number in self._sorted_moments():
            if moment is _Moment.CALL:
                self._on_call(number)
            elif moment is _Moment.FORGOTTEN:
                self._drop_unknown(number)
            else:
                before = self._possible
                self._on_return(number)
                if not self._possible:
                    return self._build_anomaly(number, before)
                self._reads.pop(number, None)
                self._writes.pop(number, None)
        return None

    def _sorted_moments(self) -> list[tuple[float, _Moment, int]]:
        """Return calls and returns in time order, treating equal timestamps as concurrent.

        A write with an unknown outcome is dropped after the last operation that could have seen it.
        """
        last_seen: dict[Value, float] = {}
        for operation in self._operations:
            seen = operation.value if operation.op is Op.READ else operation.expected
            if operation.op is not Op.WRITE:
                end = operation.returned_at if operation.outcome is Result.OK else None
                last = max(last_seen.get(seen, 0.0), float("inf") if end is None else end)
                last_seen[seen] = last
        moments: list[tuple[float, _Moment, int]] = []
        for number, operation in enumerate(self._operations):
            if operation.outcome is Result.UNKNOWN:
                end = last_seen.get(operation.value)
                if end is None or end < operation.called_at:
                    continue
                self._unknown.add(number)
                moments.append((end, _Moment.FORGOTTEN, number))
            else:
                assert operation.returned_at is not None, "it is ok"
                moments.append((operation.returned_at, _Moment.RETURN, number))
            moments.append((operation.called_at, _Moment.CALL, number))
        return sorted(moments)

    def _on_call(self, number: int) -> None:
        operation = self._operations[number]
        if operation.op is not Op.READ:
            self._writes[number] = operation
            return
        self._reads[number] = operation
        self._possible = {self._with_reads(*possibility) for possibility in self._possible}

    def _drop_unknown(self, number: int) -> None:
        del self._writes[number]
        self._possible = {(value, done - {number}) for value, done in self._possible}

    def _on_return(self, number: int) -> None:
        """Discard the candidate states in which a completed operation hasn't taken effect."""
        reached: set[_Possibility] = set()
        seen = set(self._possible)
        open_ends = list(self._possible)
        while open_ends:
            value, done = open_ends.pop()
            if number in done:
                reached.add((value, done - {number}))
                continue
            for other, operation in self._writes.items():
                if other in done or (operation.op is Op.CAS and operation.expected != value):
                    continue
                next_one = self._with_reads(operation.value, done | {other})
                if next_one not in seen:
                    seen.add(next_one)
                    open_ends.append(next_one)
            if len(seen) > _POSSIBILITIES_MAX:
                raise TooComplexError(
                    f"key {self._operations[number].key}: {len(self._writes)} writes overlap at "
                    f"{self._operations[number].returned_at}; let fewer clients write one key"
                )
        self._possible = self._prune_dominated(reached)

    def _with_reads(self, value: Value, done: frozenset[int]) -> _Possibility:
        """Mark all unfinished reads that returned `value` as having taken effect."""
        read = [n for n, o in self._reads.items() if o.value == value and n not in done]
        return value, (done.union(read) if read else done)

    def _prune_dominated(self, possible: set[_Possibility]) -> set[_Possibility]:
        """Drop redundant states to keep the search small.

        A write with an unknown outcome can always take effect later. So if state B is just state A
        with more of these writes applied, it is enough to keep A.
        """
        if not self._unknown or len(possible) < 2:
            return possible
        alike: defaultdict[_Possibility, list[frozenset[int]]] = defaultdict(list)
        for value, done in possible:
            alike[value, done - self._unknown].append(done & self._unknown)
        best: set[_Possibility] = set()
        for (value, done), used in alike.items():
            used.sort(key=len)
            kept: list[frozenset[int]] = []
            for one in used:
                if not any(other <= one for other in kept):
                    kept.append(one)
            best.update((value, done | one) for one in kept)
        return best

    def _build_anomaly(self, number: int, before: set[_Possibility]) -> Anomaly:
        values = sorted({value for value, _ in before}, key=repr)
        operation = self._operations[number]
        assert operation.returned_at is not None, "it returned"
        earlier = [o for o in self._operations if o.called_at <= operation.returned_at]
        around = [o for o in earlier if o is not operation][-6:]
        return Anomaly(operation, tuple(values), tuple(around))


def _relevant_operations(operations: Iterable[Operation]) -> Iterable[Operation]:
    """Filter out failed writes and reads without a response, which don't affect the check."""
    for operation in operations:
        if operation.outcome is Result.OK or (
            operation.outcome is Result.UNKNOWN and operation.op is not Op.READ
        ):
            yield operation


def main(arguments: list[str]) -> int:
    if not arguments:
        print("usage: python -m simulator.linearizability FILE...", file=sys.stderr)
        return 2
    try:
        history = [operation for name in arguments for operation in load(Path(name))]
        anomaly = check(history)
    except (OSError, ValueError, TooComplexError) as error:
        print(error, file=sys.stderr)
        return 2
    if anomaly is not None:
        print(anomaly)
        return 1
    print(f"linearizable: {len(history)} operations")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
