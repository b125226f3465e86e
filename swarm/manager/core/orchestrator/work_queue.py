"""What is to be looked at: services, slots, and moments in time. Never everything."""

from __future__ import annotations

import heapq
from collections import OrderedDict
from collections.abc import Generator, Mapping
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

from swarm.manager.core.store import SlotKey, View, slot_key
from swarm.model.limits import time_after

if TYPE_CHECKING:
    from swarm.manager.core.orchestrator.work import PassContext


class Intent(Enum):
    """What a service's plan wants of a slot."""

    # Put right what is wrong with it.
    CHECK = "check"
    # Fill it.
    CREATE = "create"
    # Empty it.
    REMOVE = "remove"
    # Give it a task of the newest revision.
    UPDATE = "update"
    # Give it a task on another node, beside the one that it has.
    MOVE = "move"


Intents = dict[SlotKey, Intent]


class Slice(NamedTuple):
    """One step of a plan: what is wanted of slots, and how many were looked at for it."""

    intents: Intents
    looked_at: int


# A service compared with its spec, a slice at a time, each given the work of the pass it is in.
Plan = Generator[Slice, "PassContext", None]
EMPTY_SLICE = Slice({}, 0)


class WorkQueue:
    """Insertion ordered, so that the same events give the same decisions.

    What is taken from the front is in an OrderedDict: a dict would step over all that was
    taken before.
    """

    def __init__(self) -> None:
        self._services: OrderedDict[str, None] = OrderedDict()
        self._plans: OrderedDict[str, Plan] = OrderedDict()
        self._slots: OrderedDict[SlotKey, None] = OrderedDict()
        self._planned: OrderedDict[str, OrderedDict[SlotKey, Intent]] = OrderedDict()
        self._timers: list[tuple[int, SlotKey]] = []
        self._timer_of: dict[SlotKey, int] = {}
        # When the wait for a task to stop ends, by the task's id.
        self._wait_ends: dict[str, int] = {}

    def add_dirty(self, view: View) -> None:
        """Add what the store's indexes say is unsettled: where a new leader begins."""
        for service_id in view.dirty_services():
            self.add_service(service_id)
        for bucket in (view.tasks_delayed(), view.tasks_to_reap(), view.tasks_to_restart()):
            for task in bucket:
                self.add_slot(slot_key(task))
        for key in view.slots_over_history():
            self.add_slot(key)

    def add_service(self, service_id: str) -> None:
        """Compare the service's slots with its spec again; what was planned is void."""
        self._services[service_id] = None
        self._plans.pop(service_id, None)
        self._planned.pop(service_id, None)

    def add_slot(self, key: SlotKey) -> None:
        """Check one slot."""
        self._slots[key] = None

    def forget_service(self, service_id: str) -> None:
        """Drop what was to be done for the service. A slot that waits for a check stays."""
        for of_services in (self._services, self._plans, self._planned):
            of_services.pop(service_id, None)

    def add_intents(self, service_id: str, intents: Mapping[SlotKey, Intent]) -> None:
        """Add to what is wanted of a service's slots."""
        if intents:
            self._planned.setdefault(service_id, OrderedDict()).update(intents)

    def start_plan(self, service_id: str, plan: Plan) -> None:
        """What it gives is all that is wanted of a service's slots."""
        self._planned.pop(service_id, None)
        self._plans[service_id] = plan

    def step_plan(self, work: PassContext) -> int | None:
        """One slice of a plan under way: how many slots it looked at. None: there is no plan."""
        if not self._plans:
            return None
        service_id, plan = next(iter(self._plans.items()))
        with work.guard_service(service_id):
            try:
                intents, looked_at = plan.send(work)
            except StopIteration:
                del self._plans[service_id]
                return 0
            self.add_intents(service_id, intents)
            return looked_at
        self._plans.pop(service_id, None)
        return 0

    def pop_service(self) -> str | None:
        """The next service to plan for."""
        return self._services.popitem(last=False)[0] if self._services else None

    def pop_slot(self) -> tuple[SlotKey, Intent] | None:
        """The next slot: planned ones first, as they may free what others wait for."""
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
        """Check the slot at `at_ns` (unix) or soon after; an earlier wish stays."""
        wish = self._timer_of.get(key)
        if wish is None or at_ns < wish:
            self._timer_of[key] = at_ns
            heapq.heappush(self._timers, (at_ns, key))

    def fire_timers(self, now_ns: int) -> None:
        """Add the slots whose time has come."""
        while self._timers and self._timers[0][0] <= now_ns:
            at_ns, key = heapq.heappop(self._timers)
            if self._timer_of.get(key) == at_ns:
                del self._timer_of[key]
                self.add_slot(key)

    def stop_deadline_ns(self, task_id: str, duration_ns: int, now_ns: int) -> int:
        """Return when the wait for the task ends, in unix nanoseconds.

        The wait starts with the first call on this leader. A stored time would come from an earlier
        leader's clock, which may be an hour behind this one.
        """
        return self._wait_ends.setdefault(task_id, time_after(now_ns, duration_ns))

    def cancel_wait(self, task_id: str) -> None:
        """Forget the wait for a task that has ended, or that still is to run."""
        self._wait_ends.pop(task_id, None)

    def shift_timers(self, by_ns: int) -> None:
        """The clock was set forward by so much: what was to be waited for goes along."""
        self._wait_ends = {task_id: at + by_ns for task_id, at in self._wait_ends.items()}
        self._timer_of = {key: at_ns + by_ns for key, at_ns in self._timer_of.items()}
        self._timers = [(at_ns, key) for key, at_ns in self._timer_of.items()]
        heapq.heapify(self._timers)

    def next_timer_ns(self) -> int | None:
        """When `expire` has something next."""
        return self._timers[0][0] if self._timers else None

    @property
    def has_work(self) -> bool:
        """Is anything to be looked at now?"""
        return bool(self._services or self._plans or self._slots or self._planned)
