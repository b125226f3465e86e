"""Invariants for services that are removed automatically, as with `run --rm`."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from swarm import api
from swarm.manager.core.orchestrator.update_status import is_paused
from swarm.manager.core.store import StoreChange, is_desired_running, is_terminal
from swarm.simulation.trace_format import short_id
from swarm.simulation.violation import Violation

_ENDED_BY_ITSELF = (api.TASK_STATE_COMPLETE, api.TASK_STATE_FAILED, api.TASK_STATE_REJECTED)
_RULE = "a service goes by itself only when it has run"


class ExpiryInvariants:
    """Checks that a service expires only if it is set to, and only after its task has exited."""

    def __init__(self) -> None:
        self._specs: dict[tuple[str, int], api.ServiceSpec] = {}
        # Tasks by service ID, kept in log order because the leaders' clocks may disagree.
        self._tasks: dict[str, dict[str, api.Task]] = {}

    def check_entry(self, changes: Sequence[StoreChange], asked_for: Collection[int]) -> None:
        """Check service removals, except at the store versions that clients wrote (`asked_for`)."""
        for change in changes:
            row = change.new if change.new is not None else change.old
            if isinstance(row, api.ServiceRevision):
                self._specs[row.service_id, row.revision] = row.spec
            elif isinstance(row, api.Task):
                tasks = self._tasks.setdefault(row.service_id, {})
                if change.new is not None:
                    tasks[row.id] = row
                else:
                    tasks.pop(row.id, None)
            elif (
                isinstance(change.old, api.Service)
                and change.new is None
                and change.revision not in asked_for
            ):
                self._check_removal(change.old, change.at_ns)

    def _check_removal(self, service: api.Service, at_ns: int) -> None:
        spec = self._specs[service.id, service.revision]
        if not spec.HasField("remove_after_ns"):
            raise Violation(_RULE, f"{service.name} was to stay")
        tasks = list(self._tasks.get(service.id, {}).values())
        for task in tasks:
            if is_desired_running(task) and not is_terminal(task):
                raise Violation(
                    _RULE, f"task {short_id(task.id)} of {service.name} is still wanted"
                )
        # Ignore tasks left over from a rolled-back update or a cancelled drain.
        newest = [
            task
            for task in tasks
            if task.revision == service.task_revision
            and task.desired_state != api.TASK_STATE_REMOVE
        ][-1:]
        has_run = any(map(_has_run, newest))
        # A paused update creates no more tasks, and its own may be gone from the task history.
        gave_up = is_paused(service) and any(map(_has_run, tasks))
        if spec.replicated.replicas and not has_run and not gave_up:
            raise Violation(_RULE, f"{service.name} r{service.task_revision} is yet to run")
        ended_at_ns = [task.meta.updated_at_ns for task in tasks if _has_run(task)]
        # A timestamp in the future came from another leader's clock, so no wait is required.
        if ended_at_ns and all(at <= at_ns < at + spec.remove_after_ns for at in ended_at_ns):
            raise Violation(
                "a run stays for as long as it is told after its end",
                f"{service.name} went {(at_ns - min(ended_at_ns)) / 1e9:g} s after its end",
            )


def _has_run(task: api.Task) -> bool:
    return task.status.state in _ENDED_BY_ITSELF
