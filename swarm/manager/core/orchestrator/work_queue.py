"""The reconciler's queue of services and replicas to process, with timers for delayed checks."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Generator, Mapping
from enum import Enum
from typing import Generic, NamedTuple, Protocol, TypeVar

from swarm.manager.core.quarantine import Guard
from swarm.manager.core.store import Store
from swarm.model.limits import time_after
from swarm.model.services.tasks import SlotKey, slot_key
from swarm.model.time.timers import Wakeups


class Intent(Enum):
    """The action to perform on a queued replica."""

    # Repair the replica if necessary, for example by restarting its task.
    CHECK = "check"
    # Create a task for a replica that has none.
    CREATE = "create"
    # Remove all of the replica's tasks.
    REMOVE = "remove"
    # Replace the replica's task with one that uses the latest spec.
    UPDATE = "update"
    # Start a replacement on another node while the old task keeps running.
    MOVE = "move"


Intents = dict[SlotKey, Intent]


class Slice(NamedTuple):
    """The result of scanning a batch of a service's tasks: actions to take and the batch size."""

    intents: Intents
    looked_at: int


class GuardsServices(Protocol):
    def guard_service(self, service_id: str) -> Guard: ...


_Context = TypeVar("_Context", bound=GuardsServices)
EMPTY_SLICE = Slice({}, 0)


class WorkQueue(Generic[_Context]):
    """The reconciler's pending work, kept in insertion order for determinism.

    The queues use OrderedDict, because repeatedly popping from the front of a dict is slow.
    """

    def __init__(self) -> None:
        self._services: OrderedDict[str, None] = OrderedDict()
        self._plans: OrderedDict[str, Generator[Slice, _Context, None]] = OrderedDict()
        self._slots: OrderedDict[SlotKey, None] = OrderedDict()
        self._planned: OrderedDict[str, OrderedDict[SlotKey, Intent]] = OrderedDict()
        self._timers = Wakeups[SlotKey, int]()
        # Maps the id of each stopping task to the time at which we give up waiting for it.
        self._wait_ends: dict[str, int] = {}

    def add_dirty(self, view: Store) -> None:
        """Queue all unfinished work in the store. This is called when a new leader takes over."""
        for service_id in view.dirty_services():
            self.add_service(service_id)
        for bucket in (view.tasks_delayed(), view.tasks_to_reap(), view.tasks_to_restart()):
            for task in bucket:
                self.add_slot(slot_key(task))
        for key in view.slots_over_history():
            self.add_slot(key)

    def add_service(self, service_id: str) -> None:
        """Queue a service to be compared with its spec, discarding any comparison in progress."""
        self._services[service_id] = None
        self._plans.pop(service_id, None)
        self._planned.pop(service_id, None)

    def add_slot(self, key: SlotKey) -> None:
        self._slots[key] = None

    def forget_service(self, service_id: str) -> None:
        """Cancel the changes planned for a service. Routine checks of its replicas stay queued."""
        for of_services in (self._services, self._plans, self._planned):
            of_services.pop(service_id, None)

    def add_intents(self, service_id: str, intents: Mapping[SlotKey, Intent]) -> None:
        if intents:
            self._planned.setdefault(service_id, OrderedDict()).update(intents)

    def start_plan(self, service_id: str, plan: Generator[Slice, _Context, None]) -> None:
        """Start comparing a service with its spec, discarding previously planned actions."""
        self._planned.pop(service_id, None)
        self._plans[service_id] = plan

    def step_plan(self, ctx: _Context) -> int | None:
        """Scan the next batch of a service's tasks. Return the batch size, or None if idle."""
        if not self._plans:
            return None
        service_id, plan = next(iter(self._plans.items()))
        with ctx.guard_service(service_id):
            try:
                intents, looked_at = plan.send(ctx)
            except StopIteration:
                del self._plans[service_id]
                return 0
            self.add_intents(service_id, intents)
            return looked_at
        self._plans.pop(service_id, None)
        return 0

    def pop_service(self) -> str | None:
        return self._services.popitem(last=False)[0] if self._services else None

    def pop_slot(self) -> tuple[SlotKey, Intent] | None:
        """Return the next replica to reconcile.

        Scaling and updates take priority over routine checks, because they may free up resources.
        """
        if self._planned:
            service_id, intents = next(iter(self._planned.items()))
            taken = intents.popitem(last=False)
            if not intents:
                del self._planned[service_id]
            return taken
        if self._slots:
            return self._slots.popitem(last=False)[0], Intent.CHECK
        return None

    def wake_at(self, key: SlotKey, at_ns: int) -> None:
        """Schedule a check of the replica at Unix time `at_ns`, unless one is due earlier."""
        self._timers.set_if_earlier(key, at_ns)

    def fire_timers(self, now_ns: int) -> None:
        """Queue the replicas whose timers have expired."""
        for key in self._timers.pop_due(now_ns):
            self.add_slot(key)

    def stop_deadline_ns(self, task_id: str, duration_ns: int, now_ns: int) -> int:
        """Return the deadline for a task to stop, in Unix nanoseconds.

        The timeout starts when this method is first called for the task. The deadline is kept only
        in memory, because the next leader's clock may differ widely.
        """
        return self._wait_ends.setdefault(task_id, time_after(now_ns, duration_ns))

    def cancel_wait(self, task_id: str) -> None:
        self._wait_ends.pop(task_id, None)

    def shift_timers(self, by_ns: int) -> None:
        """Shift all timers after the wall clock has jumped by `by_ns`."""
        self._wait_ends = {task_id: at + by_ns for task_id, at in self._wait_ends.items()}
        self._timers.shift(by_ns)

    def next_timer_ns(self) -> int | None:
        return self._timers.earliest()

    @property
    def has_work(self) -> bool:
        return bool(self._services or self._plans or self._slots or self._planned)
