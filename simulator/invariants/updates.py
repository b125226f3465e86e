"""Invariants for rolling updates and rollbacks."""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants.mirror import EXITED_STATES, Mirror, created_tasks, task_updates
from simulator.invariants.terms import config_of, is_excused, monitor_ns, without_routes
from simulator.trace import short_id
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.messages import copy_with
from swarm.model.services.modes import replicas_of
from swarm.model.services.tasks import SlotKey, is_desired_running, slot_key
from swarm.model.services.updates import awaited_to_complete, in_progress, is_paused
from swarm.model.stacks.stacks import stack_of


class UpdateInvariants:
    """Checks that updates respect their parallelism, count failures and roll back correctly."""

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        # The replicas of each service that were being updated before the current log entry.
        self._before: dict[str, list[SlotKey]] = {}
        # Task failures that a rolling update did not count, keyed by service ID. Only an update
        # that is about to be paused or superseded may ignore a failure.
        self._uncounted: dict[str, str] = {}

    def before_entry(self, changes: Sequence[StoreChange]) -> None:
        """Note task failures and the replicas being updated, before a log entry is applied."""
        self._check_failures(changes)
        service_ids = (row.service_id for c in changes if isinstance(row := c.row, api.Task))
        self._before = {key: self._updating_slots(key, changes[0].at_ns) for key in service_ids}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            if isinstance(change.old, api.Service) and isinstance(change.new, api.Service):
                self._check_rollback(change.old, change.new)
                self._check_uncounted(change.old, change.new)
        # Check parallelism last, because an update may exceed the limit midway through a log entry.
        self._check_parallelism(changes)

    def _check_parallelism(self, changes: Sequence[StoreChange]) -> None:
        # A failover takes no turn. It may overtake the report that the replica's update has ended.
        made = {slot_key(task) for task in created_tasks(changes) if not task.stranded_id}
        # A starting task that is moved to the new revision isn't replaced, so it needs no turn.
        relabelled = {
            slot_key(new) for old, new in task_updates(changes) if old.revision != new.revision
        }
        for service_id, before in self._before.items():
            slots = self._updating_slots(service_id, changes[0].at_ns)
            if not slots:
                continue
            service = self._mirror.services[service_id]
            spec = self._mirror.spec_of(service)
            config = config_of(service, spec)
            if sum(map(bool, self._mirror.desired[service_id].values())) > replicas_of(
                service, spec
            ):
                continue  # The service is scaling down, so its extra replicas will be removed.
            # A replica counts as newly updating only if a task was just created for it.
            begun = [slot for slot in slots if slot not in before and slot in made]
            # Skip global services, which may update extra tasks when a down node comes back.
            counted = [slot for slot in slots if slot.slot and slot not in relabelled]
            if begun and 0 < config.parallelism < len(counted):
                raise Violation(
                    "an update respects its parallelism",
                    f"{len(counted)} slots of {short_id(service_id)} are being updated, "
                    f"{config.parallelism} allowed",
                )

    def _updating_slots(self, service_id: str, at_ns: int) -> list[SlotKey]:
        """Return the replicas whose new task is still starting or waiting out the update delay."""
        service = self._mirror.services.get(service_id)
        if service is None:
            return []
        config = config_of(service, self._mirror.spec_of(service))
        newest = {
            slot: next(reversed(tasks.values()))
            for slot, tasks in self._mirror.desired[service_id].items()
            if tasks
        }
        return [
            slot
            for slot, task in newest.items()
            if task.by_update
            and task.revision == service.task_revision
            and (
                task.status.state < api.TASK_STATE_RUNNING
                or (is_excused(task) and not task.running_at_ns)
                or task.running_at_ns <= at_ns < task.running_at_ns + config.delay_ns
            )
        ]

    def _check_failures(self, changes: Sequence[StoreChange]) -> None:
        rows = {c.new.id: c.new for c in changes if isinstance(c.new, api.Service)}
        for old, new in task_updates(changes):
            service = self._mirror.services.get(new.service_id)
            if service is None or not self._is_failure(service, old, new):
                continue
            after = rows.get(service.id, service)
            if after.revision == service.revision and after.update == service.update:
                detail = f"task {short_id(new.id)} of {service.name} r{new.revision}"
                self._uncounted.setdefault(service.id, detail)

    def _check_uncounted(self, old: api.Service, new: api.Service) -> None:
        """Check that a rolling update counts each failed task before it takes its next step."""
        if new.revision == old.revision and new.update == old.update:
            return
        detail = self._uncounted.pop(new.id, None)
        if detail is not None and new.revision == old.revision and not is_paused(new):
            raise Violation("an update counts its failed tasks", detail)

    def _is_failure(self, service: api.Service, old: api.Task, new: api.Task) -> bool:
        """Return True if a task's change should count as a failure of the rolling update."""
        spec = self._mirror.spec_of(service)
        config = config_of(service, spec)
        ran_ns = old.meta.updated_at_ns - old.running_at_ns
        return (
            old.by_update
            and old.revision == service.task_revision
            and spec.HasField("replicated")
            and in_progress(service)
            and config.failure_action != api.UPDATE_FAILURE_ACTION_CONTINUE
            and old.status.state in EXITED_STATES
            # A clean exit is a failure only if the task is meant to keep running.
            and (
                old.status.state != api.TASK_STATE_COMPLETE
                or spec.task.restart.condition == api.RESTART_CONDITION_ANY
            )
            and is_desired_running(old)
            and new.desired_state == api.TASK_STATE_SHUTDOWN
            and (not old.running_at_ns or ran_ns <= monitor_ns(config))
            and not self._is_migration(service)
            and not is_excused(old)
        )

    def _is_migration(self, service: api.Service) -> bool:
        """Return True if another service waits for this one to complete."""
        condition = self._mirror.spec_of(service).task.restart.condition
        specs = map(self._mirror.spec_of, self._mirror.services.values())
        return condition != api.RESTART_CONDITION_ANY and service.name in awaited_to_complete(specs)

    def _check_rollback(self, old: api.Service, new: api.Service) -> None:
        state, before = new.update.state, old.update.state
        if state == api.UPDATE_STATE_ROLLBACK_COMPLETED and old.revision != new.revision:
            raise Violation("a rollback ends at the old spec", f"{new.name} went on to another")
        if state != api.UPDATE_STATE_ROLLBACK_STARTED or new.revision == old.revision:
            return
        row = self._mirror.revisions[new.id, new.revision]
        earlier = self._mirror.revisions[new.id, old.previous_revision].spec
        # A deployer's rollback confines the spec that it restores.
        earlier = copy_with(earlier, confined=earlier.confined or row.spec.confined)
        is_protected = self._mirror.has_passwords(stack_of(earlier.annotations.labels))
        got, wanted = (without_routes(s, is_protected=is_protected) for s in (row.spec, earlier))
        if got != wanted:
            raise Violation(
                "a rollback ends at the old spec",
                f"{new.name} r{new.revision} is not as r{old.previous_revision} was",
            )
        if row.who == "reconciler" and before == api.UPDATE_STATE_ROLLBACK_STARTED:
            raise Violation("a rollback is never rolled back", f"{new.name} r{new.revision}")
