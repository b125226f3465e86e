"""Clients that read and write continuously through swarmctl's client and record the results.

Each register is a service label that clients set to unique values with compare-and-set. Clients
also create uniquely named services. Every acknowledged service must exist at the end.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType

from grpc import StatusCode

from simulator.linearizability import Op, Operation, Result
from swarm import api
from swarm.client import Client, NotFoundError, SwarmError
from swarm.client.channel import CallError
from swarm.client.endpoints import Endpoint, parse_endpoints

REGISTERS = tuple(f"register-{number}" for number in range(12))
LAST_READER = "last-reader"
_VALUE = "value"
_PADDING = "padding"
# Writes are padded so that a log segment fills up within minutes.
_PADDING_BYTES_MAX = 64 << 10
_DEADLINE_S = 8.0
_ATTEMPT_S = 2.0
_PAUSE_MAX_S = 0.05
# These rejections are final, because versions are never reused and no service is removed.
_REFUSED = frozenset({StatusCode.ABORTED, StatusCode.ALREADY_EXISTS})


class History:
    """A thread-safe record of all client operations, written to `path` as they happen."""

    def __init__(self, path: Path) -> None:
        self.operations: list[Operation] = []
        self._file = path.open("w")
        self._lock = threading.Lock()

    def __enter__(self) -> History:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        self._file.close()

    def add(self, operation: Operation) -> None:
        with self._lock:
            self.operations.append(operation)
            self._file.write(operation.to_json() + "\n")


@dataclass(frozen=True, slots=True)
class Habits:
    """The managers that a client connects to and how often it performs each operation."""

    name: str
    sockets: Sequence[Path]
    reads: int
    updates: int
    creations: int


def habits(sockets: Sequence[Path]) -> list[Habits]:
    """Return a reader and a writer for each manager, plus clients that fail over."""
    found = [Habits(f"reader-{n}", [socket], 1, 0, 0) for n, socket in enumerate(sockets, 1)]
    found += [Habits(f"writer-{n}", [socket], 1, 2, 1) for n, socket in enumerate(sockets, 1)]
    for n in range(3):
        turned = [*sockets[n % len(sockets) :], *sockets[: n % len(sockets)]]
        found.append(Habits(f"roamer-{n + 1}", turned, 2, 2, 1))
    return found


class Clients:
    """A context manager that runs each client in its own thread."""

    def __init__(self, sockets: Sequence[Path], history: History, seed: int) -> None:
        self._stop = threading.Event()
        self._threads = [_Worker(h, history, seed, self._stop) for h in habits(sockets)]

    def __enter__(self) -> Clients:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(2 * _DEADLINE_S)

    def check(self) -> None:
        """Raise RuntimeError if a client thread has crashed."""
        for thread in self._threads:
            if thread.error is not None:
                raise RuntimeError(f"{thread.name} fell") from thread.error


class _Worker(threading.Thread):
    def __init__(self, habits: Habits, history: History, seed: int, stop: threading.Event) -> None:
        super().__init__(name=habits.name, daemon=True)
        self.error: Exception | None = None
        self._habits = habits
        self._rng = random.Random(f"{seed} {habits.name}")
        self._end = stop
        self._session = Session(habits.name, habits.sockets, history)

    def run(self) -> None:
        try:
            with self._session:
                while not self._end.wait(self._rng.uniform(0.0, _PAUSE_MAX_S)):
                    self._do_something()
        except Exception as error:
            self.error = error

    def _do_something(self) -> None:
        habits, rng = self._habits, self._rng
        weights = [habits.reads, habits.updates, habits.creations]
        (what,) = rng.choices(("read", "update", "create"), weights)
        register = rng.choice(REGISTERS)
        if what == "create":
            self._session.create_another()
            return
        answered, view = self._session.read(register)
        if answered and what == "update":
            self._session.change(register, view, rng.randrange(_PADDING_BYTES_MAX))


class Session:
    """One client, which makes calls sequentially and records their outcomes."""

    def __init__(self, name: str, sockets: Sequence[Path], history: History) -> None:
        self._name = name
        self._client = Client(_endpoints(sockets), deadline_s=_DEADLINE_S, attempt_s=_ATTEMPT_S)
        self._history = history
        self._count = 0

    def __enter__(self) -> Session:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        self._client.close()

    def read(self, key: str) -> tuple[bool, api.ServiceView | None]:
        """Return whether the read succeeded, and the service if it exists."""
        called_at = time.monotonic()
        view: api.ServiceView | None = None
        outcome = Result.OK
        try:
            view = self._client.services.get(key)
        except NotFoundError:
            pass
        except SwarmError:
            outcome = Result.FAIL
        self._add(Op.READ, key, _value_of(view), called_at, outcome)
        return outcome is Result.OK, view

    def change(self, key: str, view: api.ServiceView | None, padding_bytes: int) -> None:
        """Set the register to a unique value, provided it hasn't changed since it was read."""
        spec = (
            _spec(key)
            if view is None
            else api.ServiceSpec.FromString(view.spec.SerializeToString())
        )
        labels = spec.annotations.labels
        labels[_VALUE], labels[_PADDING] = self._new_value(), "x" * padding_bytes
        if view is None:
            self._write(key, None, spec)
            return
        request = api.UpdateServiceRequest(
            service_id=view.service.id,
            version=view.service.meta.version,
            spec=spec,
        )
        called_at = time.monotonic()
        outcome = Result.OK
        try:
            self._client.services.update(request)
        except SwarmError as error:
            outcome = _outcome(error)
        self._add(Op.CAS, key, labels[_VALUE], called_at, outcome, _value_of(view))

    def create_another(self) -> None:
        """Create a service with a unique name."""
        name = self._new_value()
        spec = _spec(name)
        spec.annotations.labels[_VALUE] = name
        self._write(name, None, spec)

    def read_all(self, keys: Sequence[str]) -> None:
        """Read all keys with one list request. Raise CliError if it fails."""
        called_at = time.monotonic()
        views = self._client.services.list()
        values = {view.service.name: _value_of(view) for view in views}
        for key in keys:
            self._add(Op.READ, key, values.get(key), called_at, Result.OK)

    def _write(self, key: str, expected: str | None, spec: api.ServiceSpec) -> None:
        called_at = time.monotonic()
        outcome = Result.OK
        try:
            self._client.services.create(spec)
        except SwarmError as error:
            outcome = _outcome(error)
        self._add(Op.CAS, key, spec.annotations.labels[_VALUE], called_at, outcome, expected)

    def _new_value(self) -> str:
        self._count += 1
        return f"{self._name}-{self._count}"

    def _add(
        self,
        op: Op,
        key: str,
        value: str | None,
        called_at: float,
        outcome: Result,
        expected: str | None = None,
    ) -> None:
        returned_at = None if outcome is Result.UNKNOWN else time.monotonic()
        self._history.add(
            Operation(self._name, op, key, value, called_at, returned_at, outcome, expected)
        )


def _outcome(error: SwarmError) -> Result:
    """Classify an error as a definite failure or an unknown outcome.

    Only a manager's rejection is definite. After any other error, an earlier attempt may have
    succeeded.
    """
    cause = error.__cause__
    refused = isinstance(cause, CallError) and cause.code in _REFUSED
    return Result.FAIL if refused else Result.UNKNOWN


def _spec(name: str) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.annotations.name = name
    spec.task.container.image = "swarm/demo:latest"
    spec.replicated.replicas = 0
    return spec


def _value_of(view: api.ServiceView | None) -> str | None:
    return None if view is None else view.spec.annotations.labels[_VALUE]


def _endpoints(sockets: Sequence[Path]) -> list[Endpoint]:
    return parse_endpoints([f"unix://{socket}" for socket in sockets])
