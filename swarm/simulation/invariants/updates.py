"""Invariants for rolling updates and rollbacks."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from swarm import api
from swarm.manager.core.orchestrator.update_status import (
    config_of,
    in_progress,
    is_paused,
    monitor_ns,
)
from swarm.manager.core.store import SlotKey, StoreChange, is_desired_running, slot_key
from swarm.simulation.trace_format import short_id
from swarm.simulation.violation import Violation

_ENDED_BY_ITSELF = (api.TASK_STATE_COMPLETE, api.TASK_STATE_FAILED, api.TASK_STATE_REJECTED)


class UpdateInvariants:
    """Checks that updates respect their parallelism, count failures and roll back correctly."""

    def __init__(self) -> None:
        self._services: dict[str, api.Service] = {}
        self._revisions: dict[tuple[str, int], api.ServiceRevision] = {}
        # Tasks that are wanted, oldest first, per slot of each service.
        self._wanted: dict[str, dict[SlotKey, dict[str, api.Task]]] = {}
        # Uncounted task failures by service ID. They are allowed only if the same pass ends the
        # update.
        self._uncounted: dict[str, str] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            if isinstance(change.new, api.ServiceRevision):
                self._revisions[change.new.service_id, change.new.revision] = change.new
        # Check whole entries, because the transaction that frees capacity may follow the one that
        # uses it.
        self._check_failures(changes)
        at_ns = changes[0].at_ns if changes else 0
        before = {
            row.service_id: self._in_flux(row.service_id, at_ns)
            for change in changes
            if isinstance(row := change.new or change.old, api.Task)
        }
        self._track_changes(changes)
        made = {slot_key(c.new) for c in changes if c.old is None and isinstance(c.new, api.Task)}
        self._check_parallelism(before, made, at_ns)

    def _track_changes(self, changes: Sequence[StoreChange]) -> None:
        for change in changes:
            old, new = change.old, change.new
            if isinstance(old, api.Service) and isinstance(new, api.Service):
                self._check_rollback(old, new)
                self._check_uncounted(old, new)
            if isinstance(old, api.Task) or isinstance(new, api.Task):
                self._note_task(_task(old), _task(new))
            if isinstance(new, api.Service):
                self._services[new.id] = new
            elif isinstance(old, api.Service):
                self._services.pop(old.id, None)
                self._uncounted.pop(old.id, None)

    def _note_task(self, old: api.Task | None, new: api.Task | None) -> None:
        task = new or old
        assert task is not None, "a change of a task"
        tasks = self._wanted.setdefault(task.service_id, {}).setdefault(slot_key(task), {})
        if new is not None and is_desired_running(new):
            tasks[new.id] = new
        else:
            tasks.pop(task.id, None)

    def _check_parallelism(
        self,
        in_flux_before: Mapping[str, Sequence[SlotKey]],
        made: Collection[SlotKey],
        at_ns: int,
    ) -> None:
        for service_id, before in in_flux_before.items():
            slots = self._in_flux(service_id, at_ns)
            config = self._config_of(service_id)
            if self._has_surplus(service_id):
                continue  # The service is scaling down, and the slots to remove aren't chosen yet.
            # Ignore slots that merely fall back to a task from an earlier update.
            begun = [slot for slot in slots if slot not in before and slot in made]
            # Global services can exceed the limit when a node that was down comes back.
            counted = [slot for slot in slots if slot.slot]
            if begun and config is not None and 0 < config.parallelism < len(counted):
                raise Violation(
                    "an update takes no more than its parallelism down at once",
                    f"{len(counted)} slots of {short_id(service_id)} are being updated, "
                    f"{config.parallelism} may be",
                )

    def _in_flux(self, service_id: str, at_ns: int) -> list[SlotKey]:
        """Return the slots whose updated task is still starting or within the update delay."""
        service, config = self._services.get(service_id), self._config_of(service_id)
        if service is None or config is None:
            return []
        newest = {
            slot: next(reversed(tasks.values()))
            for slot, tasks in self._wanted.get(service_id, {}).items()
            if tasks
        }
        return [
            slot
            for slot, task in newest.items()
            if task.by_update
            and task.revision == service.task_revision
            and (
                task.status.state < api.TASK_STATE_RUNNING
                or task.running_at_ns <= at_ns < task.running_at_ns + config.delay_ns
            )
        ]

    def _has_surplus(self, service_id: str) -> bool:
        service = self._services.get(service_id)
        spec = (
            self._spec_of(service_id, service.revision)
            if service is not None
            else api.ServiceSpec()
        )
        there = sum(1 for tasks in self._wanted.get(service_id, {}).values() if tasks)
        return there > spec.replicated.replicas

    def _config_of(self, service_id: str) -> api.UpdateConfig | None:
        service = self._services.get(service_id)
        if service is None:
            return None
        return config_of(service, self._spec_of(service_id, service.revision))

    def _check_failures(self, changes: Sequence[StoreChange]) -> None:
        rows = {c.new.id: c.new for c in changes if isinstance(c.new, api.Service)}
        for change in changes:
            old, new = change.old, change.new
            if not isinstance(old, api.Task) or not isinstance(new, api.Task):
                continue
            service = self._services.get(new.service_id)
            if service is None or not self._is_failure(service, old, new):
                continue
            after = rows.get(service.id, service)
            if after.revision == service.revision and after.update == service.update:
                detail = f"task {short_id(new.id)} of {service.name} r{new.revision}"
                self._uncounted.setdefault(service.id, detail)

    def _check_uncounted(self, old: api.Service, new: api.Service) -> None:
        """Check that an uncounted failure is followed by a pause or a new revision.

        That change can arrive in a later log entry of the same pass.
        """
        if new.revision == old.revision and new.update == old.update:
            return
        detail = self._uncounted.pop(new.id, None)
        if detail is not None and new.revision == old.revision and not is_paused(new):
            raise Violation("a failure that an update watches for is counted", detail)

    def _is_failure(self, service: api.Service, old: api.Task, new: api.Task) -> bool:
        """Return True if this change shuts down a task that failed while being monitored."""
        spec = self._spec_of(service.id, service.revision)
        config = config_of(service, spec)
        ran_ns = old.meta.updated_at_ns - old.running_at_ns
        return (
            old.by_update
            and old.revision == service.task_revision
            and spec.HasField("replicated")
            and in_progress(service)
            and config.failure_action != api.UPDATE_FAILURE_ACTION_CONTINUE
            and old.status.state in _ENDED_BY_ITSELF
            # A clean exit is a failure only if the task is meant to keep running.
            and (
                old.status.state != api.TASK_STATE_COMPLETE
                or spec.task.restart.condition == api.RESTART_CONDITION_ANY
            )
            and is_desired_running(old)
            and new.desired_state == api.TASK_STATE_SHUTDOWN
            and (not old.running_at_ns or ran_ns <= monitor_ns(config))
        )

    def _check_rollback(self, old: api.Service, new: api.Service) -> None:
        state, before = new.update.state, old.update.state
        if state == api.UPDATE_STATE_ROLLBACK_COMPLETED and old.revision != new.revision:
            raise Violation("a rollback ends at the old spec", f"{new.name} went on to another")
        if state != api.UPDATE_STATE_ROLLBACK_STARTED or new.revision == old.revision:
            return
        row = self._revisions[new.id, new.revision]
        if row.spec != self._spec_of(new.id, old.previous_revision):
            raise Violation(
                "a rollback ends at the old spec",
                f"{new.name} r{new.revision} is not as r{old.previous_revision} was",
            )
        if row.who == "reconciler" and before == api.UPDATE_STATE_ROLLBACK_STARTED:
            raise Violation("a rollback is never rolled back", f"{new.name} r{new.revision}")

    def _spec_of(self, service_id: str, revision: int) -> api.ServiceSpec:
        return self._revisions[service_id, revision].spec


def _task(row: object) -> api.Task | None:
    return row if isinstance(row, api.Task) else None
