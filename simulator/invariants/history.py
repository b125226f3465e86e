"""Checks the responses that clients received against the committed log.

The store must be strictly serializable, keep every acknowledged write, and apply each request at
most once.

Every response carries the store version that it wrote or read. Operations that don't overlap must
have versions in real-time order, and a read must match the log at its version. The versions then
form a valid linearization (Herlihy and Wing, 1990).

This check trusts the reported versions, so the history also goes through the independent checker in
`linearizability` at the end of the run.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from simulator.invariants.log import TookEffect
from simulator.invariants.mirror import Mirror
from simulator.linearizability import Op, Result, Value, check
from simulator.linearizability import Operation as Recorded
from simulator.violation import Violation
from simulator.world.control import Done, Outcome, Refused
from simulator.world.loop import Loop
from swarm import api
from swarm.manager.core.store import StoreChange

# The label that records which request wrote a service spec.
WRITER = "writer"


@dataclass(slots=True)
class Operation:
    """A client operation in progress.

    `floor` is the highest store version that any client had seen when the operation started.
    """

    client: str
    what: str
    began_at: float
    floor: int

    @property
    def name(self) -> str:
        return f"{self.client} {self.what}"


@dataclass(frozen=True, slots=True)
class IntendedWrite:
    """A client's write to a service. `written` is the request's ID, or None for a removal."""

    service: str
    written: Value
    # The ID of the request that wrote the previous spec. Removals don't use this field.
    replaces: Value = None


def writer_of(spec: api.ServiceSpec) -> str | None:
    """Read the label that records which client request wrote this spec."""
    return spec.annotations.labels.get(WRITER)


class History:
    def __init__(self, mirror: Mirror, loop: Loop) -> None:
        self._mirror = mirror
        self._loop = loop
        self._floor = 0
        self._effects: dict[str, int] = {}
        self._refused: dict[str, str] = {}
        # The store version at which each service revision was written (revision 0 is a removal).
        self._services: dict[str, list[tuple[int, int]]] = {}
        # Maps a service's id to the time of its last change. The reconciler's next one begins then.
        self._written_at: dict[str, float] = {}
        self._recorded: list[Recorded] = []
        # The names of all services that clients have tried to write.
        self._named: dict[str, None] = {}
        self.counts = {"writes": 0, "reads": 0, "refused": 0, "unknown": 0}

    def took_effect(self, effects: TookEffect) -> None:
        for attempt_id, revision in effects:
            request_id = attempt_id.partition("#")[0]
            if request_id in self._effects:
                raise Violation(
                    "a request takes effect once",
                    f"{attempt_id} made revision {revision}, before {self._effects[request_id]}",
                )
            if request_id in self._refused:
                raise Violation(
                    "a refused request has no effect",
                    f"{attempt_id} made revision {revision} after its client was told: "
                    f"{self._refused[request_id]}",
                )
            self._effects[request_id] = revision

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            row = change.row
            if isinstance(change.old, api.Service) and isinstance(change.new, api.Service):
                self._rolled_back(change.old, change.new)
            if isinstance(change.old, api.Service) and change.new is None:
                self._record_expiry(change.old)
            if isinstance(row, api.Service):
                revision = row.revision if change.new is not None else 0
                self._services.setdefault(row.id, []).append((change.store_version, revision))
                self._written_at[row.id] = self._loop.now

    def _rolled_back(self, old: api.Service, new: api.Service) -> None:
        """Record an automatic rollback as a write for the linearizability check."""
        row = self._mirror.revisions[new.id, new.revision]
        if row.who != "reconciler" or old.revision == new.revision:
            return
        before = writer_of(self._mirror.spec_of(old))
        asked = Operation("reconciler", "rolls back", self._written_at[old.id], 0)
        self._record_op(asked, Op.CAS, new.name, writer_of(row.spec), Result.OK, before)

    def _record_expiry(self, service: api.Service) -> None:
        """Record a service's automatic removal as a write for the linearizability check."""
        if self._mirror.spec_of(service).HasField("remove_after_ns"):
            asked = Operation("reconciler", "removes", self._written_at[service.id], 0)
            self._record_op(asked, Op.WRITE, service.name, None)

    def begin_operation(
        self, client: str, what: str, intent: IntendedWrite | None = None
    ) -> Operation:
        if intent is not None:
            self._named.setdefault(intent.service)
        return Operation(client, what, self._loop.now, self._floor)

    def end_write(
        self,
        operation: Operation,
        request_id: str,
        outcome: Outcome,
        intent: IntendedWrite | None = None,
    ) -> None:
        if intent is not None:
            self._record_write(operation, outcome, intent)
        if isinstance(outcome, Refused):
            self.counts["refused"] += 1
            if request_id in self._effects:
                raise Violation(
                    "a refused request has no effect",
                    f"{operation.name} {request_id} made revision {self._effects[request_id]}, "
                    f"and its client was told: {outcome.message}",
                )
            self._refused[request_id] = outcome.message
        elif isinstance(outcome, Done):
            self.counts["writes"] += 1
            if self._effects.get(request_id) != outcome.store_version:
                raise Violation(
                    "an acknowledged write is committed",
                    f"{operation.name} {request_id} was answered with revision "
                    f"{outcome.store_version}, the log says {self._effects.get(request_id)}",
                )
            self._check_order(operation, outcome.store_version, is_write=True)
        else:
            self.counts["unknown"] += 1

    def end_read(
        self,
        operation: Operation,
        revision: int,
        services: Mapping[str, int],
        writers: Mapping[str, Value],
    ) -> None:
        """Check that a client's read matches the committed log.

        `services` maps service IDs to the revisions that the client saw. `writers` maps service
        names to the IDs of the requests that last wrote them.
        """
        self.counts["reads"] += 1
        for name in self._named:
            self._record_op(operation, Op.READ, name, writers.get(name))
        self._check_order(operation, revision, is_write=False)
        for service_id, spec_revision in services.items():
            expected = self._spec_at(service_id, revision)
            if spec_revision != expected:
                raise Violation(
                    "a read sees what was written",
                    f"{operation.name}: service {service_id} in revision {spec_revision} at "
                    f"{revision}, the log says {expected}",
                )

    def check_linearizable(self) -> None:
        """Check at the end of a run that the recorded history is linearizable."""
        anomaly = check(self._recorded)
        if anomaly is not None:
            raise Violation("the history is linearizable", str(anomaly))

    def _record_write(self, operation: Operation, outcome: Outcome, intent: IntendedWrite) -> None:
        result = Result.OK
        if isinstance(outcome, Refused):
            result = Result.FAIL
        elif not isinstance(outcome, Done):
            result = Result.UNKNOWN
        op = Op.WRITE if intent.written is None else Op.CAS
        self._record_op(operation, op, intent.service, intent.written, result, intent.replaces)

    def _record_op(
        self,
        operation: Operation,
        op: Op,
        service: str,
        value: Value,
        result: Result = Result.OK,
        expected: Value = None,
    ) -> None:
        began, ended = operation.began_at, self._loop.now
        self._recorded.append(
            Recorded(operation.client, op, service, value, began, ended, result, expected)
        )

    def _check_order(self, operation: Operation, revision: int, *, is_write: bool) -> None:
        if revision < operation.floor + is_write:
            raise Violation(
                "operations are linearizable",
                f"{operation.name}, begun at {operation.began_at:.4f}, was answered with revision "
                f"{revision}; somebody had been answered with {operation.floor} before it began",
            )
        self._floor = max(self._floor, revision)

    def _spec_at(self, service_id: str, revision: int) -> int:
        versions = reversed(self._services.get(service_id, []))
        return next((spec for since, spec in versions if since <= revision), 0)
