"""Choose the number of replicas from the CPU time that a service's tasks use.

The rules follow Kubernetes' HorizontalPodAutoscaler. The samples stay in the leader's memory, and
only the result is stored, in `Service.scaled_replicas`.

Unlike there, a replica whose task has failed counts with the load that this task last had. An
overloaded service could otherwise never grow, because its tasks die before their warm-up ends.
See docs/design/deployments.md.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm import api
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.controller import Controller
from swarm.manager.core.scheduler.scheduler import needs_node
from swarm.manager.core.store import StoreChange, StoreObject, View
from swarm.model.messages import copy_with
from swarm.model.quantities import NANO_CPUS, format_cpus
from swarm.model.services.autoscaling import Policy, policy_of
from swarm.model.services.modes import replicas_of
from swarm.model.services.restart import lifetime_ns
from swarm.model.services.tasks import has_failed, is_desired_running, is_terminal
from swarm.model.services.updates import in_progress, is_waiting
from swarm.model.time.durations import NS_PER_SECOND

_PERIOD_S = 15.0
_PERIOD_MIN_S = 1.0
# A program often needs more CPU time while it starts, so a task's first periods don't count.
_WARM_UP_PERIODS = 2
# A new task is measured this often in each of its first periods, as it may not survive two samples.
_PROBES_PER_PERIOD = 5
# A task that fails sooner may have used the CPU only to start, unless it passed a health check.
_START_PERIODS = 2 / 3
# A load within this fraction of the target changes nothing.
_TOLERANCE = 0.1

# Maps each service's id to its running tasks.
TasksByService = Mapping[str, Sequence[api.Task]]


class Load(NamedTuple):
    """The CPUs that the measured tasks use, and the number of replicas that weren't measured."""

    nano_cpus: int
    unknown: int
    # The CPUs that the unknown replicas used before their tasks failed.
    failed_nano_cpus: int = 0


class _Probe(list[api.Task]):
    """Tasks that are measured between two samples. No decision follows from their usage."""


def _rate_between(old: api.TaskUsage | None, new: api.TaskUsage) -> int | None:
    """Return the nano CPUs that a task used between two measurements, or None if unknown."""
    if old is None:
        return None
    used_ns = new.cpu_total_ns - old.cpu_total_ns
    elapsed_ns = new.measured_at_ns - old.measured_at_ns
    return used_ns * NANO_CPUS // elapsed_ns if used_ns >= 0 and elapsed_ns > 0 else None


@dataclass(slots=True)
class _LastLoads:
    """Remembers the newest load of each task, and keeps it for the replica if the task fails."""

    usage_by_task: dict[str, api.TaskUsage] = field(default_factory=dict[str, api.TaskUsage])
    nano_cpus_by_task: dict[str, int] = field(default_factory=dict[str, int])
    failed_nano_cpus_by_slot: dict[int, int] = field(default_factory=dict[int, int])

    def record_usages(self, usages: Iterable[api.TaskUsage]) -> None:
        for usage in usages:
            rate = _rate_between(self.usage_by_task.get(usage.task_id), usage)
            self.usage_by_task[usage.task_id] = usage
            if rate is not None:
                self.nano_cpus_by_task[usage.task_id] = rate

    def record_failure(self, task: api.Task, start_s: float) -> None:
        """Keep a failed task's load, unless it had no time to start and passed no health check."""
        rate = self.nano_cpus_by_task.pop(task.id, None)
        was_checked = task.status.container.health in ("healthy", "unhealthy")
        if rate is not None and (was_checked or lifetime_ns(task) >= start_s * NS_PER_SECOND):
            self.failed_nano_cpus_by_slot[task.slot] = rate

    def forget_others(self, tasks: Iterable[api.Task]) -> None:
        for task_id in self.usage_by_task.keys() - {task.id for task in tasks}:
            del self.usage_by_task[task_id]
            self.nano_cpus_by_task.pop(task_id, None)

    def sum_failed(self, unmeasured: Sequence[api.Task]) -> int:
        """Return the load of the failed tasks that these tasks replace, and forget the others."""
        loads, self.failed_nano_cpus_by_slot = self.failed_nano_cpus_by_slot, {}
        for task in unmeasured:
            if (failed := loads.get(task.slot)) is not None:
                # A new task that uses less shows that the load has dropped, or is shared now.
                current = self.nano_cpus_by_task.get(task.id, failed)
                self.failed_nano_cpus_by_slot[task.slot] = min(failed, current)
        return sum(self.failed_nano_cpus_by_slot.values())


@dataclass(slots=True)
class _Tracker:
    """What the leader remembers about one service. It starts again when the labels change."""

    policy: Policy
    due_at: float = 0.0
    usage_by_task: dict[str, api.TaskUsage] = field(default_factory=dict[str, api.TaskUsage])
    last_loads: _LastLoads = field(default_factory=_LastLoads)
    # Maps the id of each new task to the monotonic time of its last probe.
    probe_until_by_task: dict[str, float] = field(default_factory=dict[str, float])
    probe_at: float = math.inf
    # The count that the previous sample called for, if that was more than the service had.
    wanted_before: int = 0
    # The counts that were enough during `down-after`, as (monotonic time, count), oldest first.
    history: deque[tuple[float, int]] = field(default_factory=deque[tuple[float, int]])

    @property
    def period_s(self) -> float:
        """The time between two samples. A short `down-after` still covers two of them."""
        return min(_PERIOD_S, max(_PERIOD_MIN_S, self.policy.down_after_ns / NS_PER_SECOND / 2))

    def start_probing(self, task_id: str, now: float) -> None:
        """Probe a task from now until its ordinary samples count."""
        self.probe_until_by_task[task_id] = now + (_WARM_UP_PERIODS + 1) * self.period_s
        self.probe_at = min(self.probe_at, self._next_probe_after(now))

    def pop_probe(self, view: View, now: float) -> _Probe:
        """Return the running tasks that are due for a probe, and plan the next probe."""
        self.probe_until_by_task = {k: at for k, at in self.probe_until_by_task.items() if now < at}
        self.probe_at = self._next_probe_after(now) if self.probe_until_by_task else math.inf
        return _Probe(filter(_is_running, filter(None, map(view.task, self.probe_until_by_task))))

    def _next_probe_after(self, now: float) -> float:
        return _next_multiple(now, max(_PERIOD_MIN_S, self.period_s / _PROBES_PER_PERIOD))

    def measure_load(
        self,
        view: View,
        service_id: str,
        usages: Mapping[str, api.TaskUsage],
        count: int,
        now_ns: int,
    ) -> Load:
        """Compare the tasks' CPU counters with those of the previous sample, and keep them."""
        earlier, self.usage_by_task = self.usage_by_task, {}
        nano_cpus, slots = 0, set[int]()
        for task in view.running_tasks(service_id):
            new = usages.get(task.id)
            if new is None:
                continue
            self.usage_by_task[task.id] = new
            # A start in the future means that the previous leader's clock was ahead.
            age_s = (now_ns - task.running_at_ns) / NS_PER_SECOND
            rate = _rate_between(earlier.get(task.id), new)
            if rate is not None and not 0 <= age_s < _WARM_UP_PERIODS * self.period_s:
                nano_cpus += rate
                slots.add(task.slot)
        alive = [task for task in view.tasks_of_service(service_id) if not is_terminal(task)]
        self.last_loads.forget_others(alive)
        unmeasured = [task for task in alive if is_desired_running(task) and task.slot not in slots]
        return Load(nano_cpus, max(0, count - len(slots)), self.last_loads.sum_failed(unmeasured))

    def scale_up(self, load: Load, count: int) -> int:
        """Return the count that two samples in a row call for. Unknown tasks count as idle."""
        nano_cpus = load.nano_cpus + load.failed_nano_cpus
        before, wanted = self.wanted_before, _count_for(nano_cpus, self.policy, count)
        self.wanted_before = wanted if wanted > count else 0
        return max(count, min(before, wanted, 2 * count))

    def scale_down(self, load: Load, count: int, now: float) -> int:
        """Return the highest count wanted during `down-after`. Unknown tasks count as on target."""
        assumed = max(load.unknown * self.policy.target_nano_cpus, load.failed_nano_cpus)
        self.history.append((now, _count_for(load.nano_cpus + assumed, self.policy, count)))
        while self.history[0][0] < now - self.policy.down_after_ns / NS_PER_SECOND:
            self.history.popleft()
        return min(count, max(wanted for _, wanted in self.history))


def _is_running(task: api.Task) -> bool:
    return task.status.state == api.TASK_STATE_RUNNING


def _next_multiple(now: float, period_s: float) -> float:
    """Return the next due time. Services with one period share it, so each node is asked once."""
    return (now // period_s + 1) * period_s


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
        old, new = change.old, change.new
        if not (isinstance(old, api.Task) and isinstance(new, api.Task)):
            return
        tracker = self._trackers.get(new.service_id)
        if tracker is None or old.status.state == new.status.state:
            return
        if has_failed(new):
            tracker.last_loads.record_failure(new, _START_PERIODS * tracker.period_s)
        elif _is_running(new):
            tracker.start_probing(new.id, now)
            self._due_at = min(self._due_at, tracker.probe_at)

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
            if tracker.probe_at <= now and (probe := tracker.pop_probe(view, now)):
                due[service_id] = probe
            if tracker.due_at <= now:
                tracker.due_at = _next_multiple(now, tracker.period_s)
                due[service_id] = view.running_tasks(service_id)
        times = (min(each.due_at, each.probe_at) for each in self._trackers.values())
        self._due_at = min(times, default=math.inf)
        return due

    def record_usages(self, asked: TasksByService, usages: Sequence[api.TaskUsage]) -> None:
        """Keep the nodes' answers for the next pass. A node can speak only for its own tasks."""
        usage_by_place = {(usage.task_id, usage.node_id): usage for usage in usages}
        for service_id, tasks in asked.items():
            found = (usage_by_place.get((task.id, task.node_id)) for task in tasks)
            sample = {usage.task_id: usage for usage in found if usage}
            if (tracker := self._trackers.get(service_id)) is not None:
                tracker.last_loads.record_usages(sample.values())
            if not isinstance(tasks, _Probe):
                self._samples[service_id] = sample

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
    load = tracker.measure_load(view, service.id, usages, count, ctx.now_ns)
    is_updating = in_progress(service) or is_waiting(service) or service.stable_revision
    if is_updating:
        load = load._replace(failed_nano_cpus=0)  # The new version may be why the tasks fail.
    higher, lower = tracker.scale_up(load, count), tracker.scale_down(load, count, ctx.now)
    if higher > count:
        # More tasks wouldn't help while the present ones find no node.
        is_stuck = any(map(needs_node, view.tasks_of_service(service.id)))
        new_count = count if is_stuck else policy.clamp(higher)
    else:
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
    used = f"{(load.nano_cpus + load.failed_nano_cpus) / NANO_CPUS:.2f} CPUs"
    used += " before some of them failed" if load.failed_nano_cpus else ""
    reason = f"its tasks used {used}, and each should use {format_cpus(policy.target_nano_cpus)}"
    changed = copy_with(
        service, scaled_replicas=new_count, scaling_reason=reason, needs_more_replicas=needs_more
    )
    with view.group(("autoscale", service.id)):
        ctx.replace_service(changed)
