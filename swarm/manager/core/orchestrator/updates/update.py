"""Rolling updates: replace outdated tasks, `parallelism` replicas at a time.

A replica is outdated if its task uses an old revision of the service's spec. Its update is in
progress until the new task has started or exited and `delay` has elapsed. Progress is kept in
memory, and a new leader rebuilds it from the tasks. See update_status.py for the stored state.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum
from itertools import chain, islice

from swarm import api
from swarm.manager.core.allocator.port_changes import with_serving_ports
from swarm.manager.core.orchestrator import slot as slots
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.orchestrator.updates import canary, update_status
from swarm.manager.core.orchestrator.work_queue import Intent
from swarm.manager.core.scheduler.filters import why_unfit
from swarm.manager.core.store import precondition
from swarm.model.messages import copy_with
from swarm.model.services.containers import is_stopped
from swarm.model.services.modes import is_job
from swarm.model.services.schedules import acting_revision
from swarm.model.services.tasks import SlotKey, is_desired_running, is_yet_to_start
from swarm.model.services.updates import has_canary, in_progress, is_waiting, without_canary

# At most this many replicas are queued for update at once, even if parallelism is unlimited.
BATCH_SLOTS_MAX = 500


class Progress(Enum):
    """The progress of one replica in a rolling update, a node drain or a job."""

    # The replica is outdated and isn't running, so it is updated first.
    BROKEN = "broken"
    OUTDATED = "outdated"
    # The replica is outdated and no node has room for it, so it is updated last.
    WAITING = "waiting"
    IN_FLUX = "in flux"
    DONE = "done"


@dataclass(slots=True)
class Rollout:
    """The replicas that a rolling update hasn't finished yet, grouped by their progress."""

    broken: OrderedDict[SlotKey, None] = field(default_factory=OrderedDict[SlotKey, None])
    outdated: OrderedDict[SlotKey, None] = field(default_factory=OrderedDict[SlotKey, None])
    waiting: OrderedDict[SlotKey, None] = field(default_factory=OrderedDict[SlotKey, None])
    in_flux: dict[SlotKey, None] = field(default_factory=dict[SlotKey, None])

    @property
    def to_update(self) -> int:
        """The number of replicas still waiting to be updated."""
        return len(self.broken) + len(self.outdated) + len(self.waiting)

    def set_progress(self, key: SlotKey, progress: Progress) -> None:
        for slots_of, state in (
            (self.broken, Progress.BROKEN),
            (self.outdated, Progress.OUTDATED),
            (self.waiting, Progress.WAITING),
            (self.in_flux, Progress.IN_FLUX),
        ):
            if progress is not state:
                slots_of.pop(key, None)
            else:
                slots_of[key] = None

    def next_batch(self, parallelism: int, only: Sequence[SlotKey] | None = None) -> list[SlotKey]:
        """Return the next replicas to update, out of all or `only`, and mark them as begun."""
        free = BATCH_SLOTS_MAX if not parallelism else parallelism - len(self.in_flux)
        queues = (self.broken, self.outdated, self.waiting)
        in_order = chain(*queues) if only is None else (k for q in queues for k in only if k in q)
        keys = list(islice(in_order, max(0, min(free, BATCH_SLOTS_MAX))))
        for key in keys:
            self.set_progress(key, Progress.IN_FLUX)
        return keys


class Rollouts:
    """Tracks the rolling updates of all services. Without `autopilot`, canaries wait forever."""

    def __init__(self, *, autopilot: bool = True) -> None:
        self._autopilot = autopilot
        self._rollouts: dict[str, Rollout] = {}
        self._dirty: dict[str, None] = {}
        # Services that were just rolled back. Their tasks must be scanned again before any are
        # replaced.
        self._suspended: dict[str, None] = {}
        # When to stop watching each updated service or canary for failures, in Unix nanoseconds.
        self._complete_at: dict[str, int] = {}

    def forget_service(self, service_id: str) -> None:
        """Discard the rollout state of a service that was changed or removed."""
        self._rollouts.pop(service_id, None)
        self._suspended.pop(service_id, None)
        self._complete_at.pop(service_id, None)

    def suspend_service(self, service_id: str) -> None:
        """Suspend a service's rolling update until its tasks have been scanned again."""
        self.forget_service(service_id)
        self._suspended[service_id] = None

    def mark_dirty(self, service_id: str) -> None:
        """Schedule a check of whether the service's update can advance or complete."""
        self._rollouts.setdefault(service_id, Rollout())
        self._dirty[service_id] = None

    def set_progress(self, key: SlotKey, progress: Progress) -> None:
        """Record a replica's update progress, and start a rolling update if one is needed."""
        rollout = self._rollouts.get(key.service_id)
        if rollout is None:
            if progress is Progress.DONE or key.service_id in self._suspended:
                return
            rollout = self._rollouts[key.service_id] = Rollout()
        rollout.set_progress(key, progress)
        self._dirty[key.service_id] = None

    @property
    def has_work(self) -> bool:
        return bool(self._dirty)

    def next_timer_ns(self) -> int | None:
        """Return the next time at which an update's `--update-monitor` period ends."""
        return min(self._complete_at.values(), default=None)

    def shift_timers(self, by_ns: int) -> None:
        """Adjust the update timers after the wall clock has jumped by `by_ns`."""
        self._complete_at = {key: at_ns + by_ns for key, at_ns in self._complete_at.items()}

    def queue_next_slots(self, ctx: PassContext) -> None:
        """Queue the next replicas of each rolling update, and mark finished updates complete."""
        dirty, self._dirty = self._dirty, {}
        dirty |= {key: None for key, at_ns in self._complete_at.items() if at_ns <= ctx.now_ns}
        for service_id in dirty:
            with ctx.guard_service(service_id):
                self._advance_service(ctx, service_id)

    def _advance_service(self, ctx: PassContext, service_id: str) -> None:
        rollout = self._rollouts.get(service_id)
        service = ctx.draft.service(service_id)
        if rollout is None or service is None:
            return
        spec = ctx.draft.spec(service_id, acting_revision(service))
        if spec is None:
            return
        with ctx.draft.group(("update", service_id), [precondition(service)]):
            if (changed := with_serving_ports(ctx.draft, service)) != service:
                ctx.replace_service(service := changed)
            if has_canary(service) and not is_waiting(service):
                self._advance_canary(ctx, service, spec, rollout)
            elif rollout.to_update or rollout.in_flux:
                self._complete_at.pop(service_id, None)
                _queue_batch(ctx, service, spec, rollout)
            elif self._complete_if_due(ctx, service, spec):
                self.forget_service(service_id)

    def _advance_canary(
        self, ctx: PassContext, service: api.Service, spec: api.ServiceSpec, rollout: Rollout
    ) -> None:
        """Take a canary's next step. A step that changes the service has it scanned again."""
        watched_until_ns = self._complete_at.pop(service.id, None)
        if not in_progress(service):
            outdated = rollout.to_update + len(rollout.in_flux)
            service = update_status.start_update(ctx, service, outdated)
        if not has_canary(service) or canary.review_canaries(ctx, service, spec):
            self.suspend_service(service.id)
            return
        keys = [SlotKey(service.id, number, "") for number in service.canary.slots]
        taken = rollout.next_batch(update_status.config_of(service, spec).parallelism, keys)
        ctx.work_queue.add_intents(service.id, dict.fromkeys(taken, Intent.UPDATE))
        if self._autopilot and (due_ns := canary.promotion_due_ns(service)):
            # The remembered time is preferred, because it follows jumps of the clock.
            due_ns = watched_until_ns or due_ns
            if ctx.now_ns < due_ns:
                self._complete_at[service.id] = due_ns
            else:
                ctx.replace_service(without_canary(service))

    def _complete_if_due(
        self, ctx: PassContext, service: api.Service, spec: api.ServiceSpec
    ) -> bool:
        """Complete an update once `--update-monitor` has elapsed. Return True if it has ended."""
        if not in_progress(service):
            if service.stable_revision and not is_waiting(service):
                # The update had no task to replace.
                ctx.replace_service(copy_with(service, stable_revision=0))
            return True
        watched_ns = update_status.monitor_ns(update_status.config_of(service, spec))
        at_ns = ctx.now_ns + (watched_ns if service.update.slots else 0)
        if ctx.now_ns < self._complete_at.setdefault(service.id, at_ns):
            return False
        update_status.complete_update(ctx, service)
        return True


def _queue_batch(
    ctx: PassContext, service: api.Service, spec: api.ServiceSpec, rollout: Rollout
) -> None:
    if not rollout.to_update or is_waiting(service):
        return
    if is_job(spec):
        taken = rollout.next_batch(spec.replicated_job.max_concurrent)
        ctx.work_queue.add_intents(service.id, dict.fromkeys(taken, Intent.CREATE))
        return
    service = update_status.start_update(ctx, service, rollout.to_update + len(rollout.in_flux))
    taken = rollout.next_batch(update_status.config_of(service, spec).parallelism)
    ctx.work_queue.add_intents(service.id, dict.fromkeys(taken, Intent.UPDATE))


def progress_of(
    ctx: PassContext,
    service: api.Service,
    spec: api.ServiceSpec,
    key: SlotKey,
    tasks: Sequence[api.Task],
) -> Progress:
    """Return a replica's update progress. Set a timer if it is waiting out `--update-delay`."""
    occupant = slots.current_task(ctx, tasks)
    if occupant is None or is_stopped(spec) or not _can_update(ctx, service, key):
        return Progress.DONE
    if occupant.revision != service.task_revision and not _replacement_gave_up(ctx, service, tasks):
        if slots.waits_for_room(ctx, service, occupant):
            return Progress.WAITING
        runs = any(task.status.state == api.TASK_STATE_RUNNING for task in tasks)
        return Progress.OUTDATED if runs else Progress.BROKEN
    new_task = last_update_task(service, tasks)
    if new_task is None:
        return Progress.DONE
    until_ns = updating_until_ns(new_task, update_status.config_of(service, spec))
    if until_ns is None:
        return Progress.IN_FLUX
    # Ignore a delay that starts in the future. This happens if the previous leader's clock was
    # ahead.
    since_ns = new_task.running_at_ns or new_task.meta.updated_at_ns
    if not since_ns <= ctx.now_ns < until_ns:
        return Progress.DONE
    ctx.work_queue.wake_at(key, until_ns)
    return Progress.IN_FLUX


def updating_until_ns(new_task: api.Task, config: api.UpdateConfig) -> int | None:
    """Return when `--update-delay` ends for a new task, or None if the task hasn't started."""
    if is_yet_to_start(new_task):
        return None
    return (new_task.running_at_ns or new_task.meta.updated_at_ns) + config.delay_ns


def _replacement_gave_up(ctx: PassContext, service: api.Service, tasks: Sequence[api.Task]) -> bool:
    """Return True if this update's new task has exited and won't be restarted."""
    newest, began_ns = tasks[-1], service.update.started_at_ns
    return (
        newest.revision == service.task_revision
        and 0 < began_ns <= newest.meta.created_at_ns
        and slots.gave_up(ctx, newest)
    )


def last_update_task(service: api.Service, tasks: Sequence[api.Task]) -> api.Task | None:
    """Return the newest task created by the current update, ignoring those that were cancelled."""
    return next(
        (
            task
            for task in reversed(tasks)
            if task.by_update
            and task.revision == service.task_revision
            and (is_desired_running(task) or task.status.state >= api.TASK_STATE_RUNNING)
        ),
        None,
    )


def _can_update(ctx: PassContext, service: api.Service, key: SlotKey) -> bool:
    """Return False if a global service's new spec can't run on the replica's node."""
    if not key.node_id:
        return True
    node = ctx.draft.node(key.node_id)
    demand = ctx.demand(service.id, service.task_revision)
    return node is not None and why_unfit(node, demand) is None
