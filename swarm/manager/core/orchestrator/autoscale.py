"""Choose the number of replicas from the CPU time that a service's tasks use (decision 57).

The rules follow Kubernetes' HorizontalPodAutoscaler. The samples stay in the leader's memory, and
only the result is stored, in `Service.scaled_replicas`.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.scheduler.scheduler import needs_node
from swarm.manager.core.store import StoreChange, StoreObject, View
from swarm.model.autoscaling import Policy, policy_of
from swarm.model.messages import copy_with
from swarm.model.modes import replicas_of
from swarm.model.units import NANO_CPUS, NS_PER_SECOND, format_cpus
from swarm.model.updates import in_progress, is_waiting

_PERIOD_S = 15.0
_PERIOD_MIN_S = 1.0
# A program often needs more CPU time while it starts, so a task's first periods don't count.
_WARM_UP_PERIODS = 2
# A load within this fraction of the target changes nothing.
_TOLERANCE = 0.1

# Maps each service's id to its running tasks.
TasksByService = Mapping[str, Sequence[api.Task]]


class Load(NamedTuple):
    """The CPUs that the measured tasks use, and the number of replicas that weren't measured."""

    nano_cpus: int
    unknown: int


@dataclass(slots=True)
class _Tracker:
    """What the leader remembers about one service. It starts again when the labels change."""

    policy: Policy
    due_at: float = 0.0
    usage_by_task: dict[str, api.TaskUsage] = field(default_factory=dict[str, api.TaskUsage])
    # The count that the previous sample called for, if that was more than the service had.
    wanted_before: int = 0
    # The counts that were enough during `down-after`, as (monotonic time, count), oldest first.
    history: deque[tuple[float, int]] = field(default_factory=deque[tuple[float, int]])

    @property
    def period_s(self) -> float:
        """The time between two samples. A short `down-after` still covers two of them."""
        return min(_PERIOD_S, max(_PERIOD_MIN_S, self.policy.down_after_ns / NS_PER_SECOND / 2))

    def measure_load(
        self,
        tasks: Sequence[api.Task],
        usages: Mapping[str, api.TaskUsage],
        count: int,
        now_ns: int,
    ) -> Load:
        """Compare the tasks' CPU counters with those of the previous sample, and keep them."""
        earlier, self.usage_by_task = self.usage_by_task, {}
        nano_cpus, slots = 0, set[int]()
        for task in tasks:
            new, old = usages.get(task.id), earlier.get(task.id)
            if new is None:
                continue
            self.usage_by_task[task.id] = new
            # A start in the future means that the previous leader's clock was ahead.
            age_s = (now_ns - task.running_at_ns) / NS_PER_SECOND
            if old is None or 0 <= age_s < _WARM_UP_PERIODS * self.period_s:
                continue
            used_ns = new.cpu_total_ns - old.cpu_total_ns
            elapsed_ns = new.measured_at_ns - old.measured_at_ns
            if used_ns >= 0 and elapsed_ns > 0:
                nano_cpus += used_ns * NANO_CPUS // elapsed_ns
                slots.add(task.slot)
        return Load(nano_cpus, max(0, count - len(slots)))

    def scale_up(self, load: Load, count: int) -> int:
        """Return the count that two samples in a row call for. Unknown tasks count as idle."""
        before, wanted = self.wanted_before, _count_for(load.nano_cpus, self.policy, count)
        self.wanted_before = wanted if wanted > count else 0
        return max(count, min(before, wanted, 2 * count))

    def scale_down(self, load: Load, count: int, now: float) -> int:
        """Return the highest count wanted during `down-after`. Unknown tasks count as on target."""
        nano_cpus = load.nano_cpus + load.unknown * self.policy.target_nano_cpus
        self.history.append((now, _count_for(nano_cpus, self.policy, count)))
        while self.history[0][0] < now - self.policy.down_after_ns / NS_PER_SECOND:
            self.history.popleft()
        return min(count, max(wanted for _, wanted in self.history))


def _count_for(nano_cpus: int, policy: Policy, count: int) -> int:
    """Return how many replicas a load needs. `count` is the present number."""
    needed = nano_cpus / policy.target_nano_cpus
    return count if abs(needed - count) <= _TOLERANCE * count else math.ceil(needed)


class Autoscaler(Controller):
    """Asks for samples of the autoscaled services' tasks, and scales the services."""

    def __init__(self) -> None:
        self._trackers: dict[str, _Tracker] = {}
        # Maps each service with a new sample to its tasks' usage, by task id.
        self._samples: dict[str, dict[str, api.TaskUsage]] = {}
        self._due_at = math.inf

    def load_row(self, row: StoreObject, view: View, _now: float) -> None:
        if not isinstance(row, api.Service):
            return
        policy = policy_of(view.current_spec(row.id))
        if policy is None:
            self._trackers.pop(row.id, None)
        elif row.id not in self._trackers or self._trackers[row.id].policy != policy:
            self._trackers[row.id] = _Tracker(policy)
            self._due_at = 0.0

    def ingest_change(self, change: StoreChange, view: View, now: float) -> None:
        self.load_row(change.row, view, now)

    def next_wakeup(self, ctx: PassContext) -> float | None:
        if self._samples:
            return ctx.now
        return self._due_at if self._trackers else None

    def pop_due_tasks(self, view: View, now: float) -> TasksByService:
        """Return the tasks that should be measured now."""
        if now < self._due_at:
            return {}
        due: dict[str, Sequence[api.Task]] = {}
        for service_id, tracker in self._trackers.items():
            if tracker.due_at <= now:
                # Services with the same period are due together, so each node is asked once.
                tracker.due_at = (now // tracker.period_s + 1) * tracker.period_s
                due[service_id] = view.running_tasks(service_id)
        self._due_at = min((each.due_at for each in self._trackers.values()), default=math.inf)
        return due

    def record_usages(self, asked: TasksByService, usages: Sequence[api.TaskUsage]) -> None:
        """Keep the nodes' answers for the next pass. A node can speak only for its own tasks."""
        usage_by_place = {(usage.task_id, usage.node_id): usage for usage in usages}
        for service_id, tasks in asked.items():
            found = (usage_by_place.get((task.id, task.node_id)) for task in tasks)
            self._samples[service_id] = {usage.task_id: usage for usage in found if usage}

    def run_pass(self, ctx: PassContext) -> None:
        """Decide about each service that has a new sample."""
        samples, self._samples = self._samples, {}
        for service_id, usages in samples.items():
            service, tracker = ctx.draft.service(service_id), self._trackers.get(service_id)
            # If this pass has rolled the service back, the tracker may have the wrong labels.
            if service is None or tracker is None or ctx.draft.has_changed(service):
                continue
            if not ctx.quarantine.contains(api.TABLE_SERVICE, service_id):
                with ctx.guard_service(service_id):
                    _scale_service(ctx, service, tracker, usages)


def _scale_service(
    ctx: PassContext, service: api.Service, tracker: _Tracker, usages: Mapping[str, api.TaskUsage]
) -> None:
    view, policy = ctx.draft, tracker.policy
    count = replicas_of(service, view.current_spec(service.id))
    load = tracker.measure_load(view.running_tasks(service.id), usages, count, ctx.now_ns)
    higher, lower = tracker.scale_up(load, count), tracker.scale_down(load, count, ctx.now)
    if higher > count:
        # More tasks wouldn't help while the present ones find no node.
        is_stuck = any(map(needs_node, view.tasks_of_service(service.id)))
        new_count = count if is_stuck else policy.clamp(higher)
    else:
        is_updating = in_progress(service) or is_waiting(service) or service.stable_revision
        new_count = count if is_updating else policy.clamp(lower)
    # Only a complete sample can show that a shortage is over.
    is_still_short = service.needs_more_replicas and (load.unknown or tracker.wanted_before)
    needs_more = count == new_count == policy.replicas_max and bool(
        higher > count or is_still_short
    )
    if (new_count, needs_more) == (count, service.needs_more_replicas):
        return
    if new_count != count:
        tracker.wanted_before = 0
    reason = (
        f"its tasks used {load.nano_cpus / NANO_CPUS:.2f} CPUs, and each should use "
        f"{format_cpus(policy.target_nano_cpus)}"
    )
    changed = copy_with(
        service, scaled_replicas=new_count, scaling_reason=reason, needs_more_replicas=needs_more
    )
    with view.group(("autoscale", service.id)):
        ctx.replace_service(changed)
