"""Invariants for services that run to completion: jobs and one-off services (`run --rm`)."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from simulator.invariants.mirror import EXITED_STATES, Mirror, split_transactions
from simulator.trace import short_id
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.services.modes import is_job
from swarm.model.services.tasks import SlotKey, is_desired_running, is_terminal, slot_key
from swarm.model.services.updates import is_paused

_RULE = "a service expires only after it has run"


class JobInvariants:
    """Checks that a job never repeats completed work or runs too many tasks at a time."""

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        self._services: dict[str, api.Service] = {}
        self._complete: dict[tuple[SlotKey, int, int], str] = {}
        # The active tasks of each job and their slots, keyed by (service ID, revision, run).
        self._at_work: dict[tuple[str, int, int], dict[str, SlotKey]] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        for transaction in split_transactions(changes):
            self._check_transaction(transaction)

    def _check_transaction(self, changes: Sequence[StoreChange]) -> None:
        begun: dict[tuple[str, int, int], set[SlotKey]] = {}
        for change in changes:
            task = change.row
            if isinstance(change.new, api.Service):
                self._services[change.new.id] = change.new
            if not isinstance(task, api.Task) or not is_job(self._mirror.spec_of(task)):
                continue
            key = (task.service_id, task.revision, task.run)
            at_work = self._at_work.setdefault(key, {})
            begun.setdefault(key, set(at_work.values()))
            if change.old is None:
                self._check_new(task)
            if change.new is not None and _is_active(task):
                at_work[task.id] = slot_key(task)
            else:
                at_work.pop(task.id, None)
            if task.status.state == api.TASK_STATE_COMPLETE and change.new is not None:
                self._complete.setdefault((slot_key(task), task.revision, task.run), task.id)
        for key, earlier in begun.items():
            self._check_concurrency(key, earlier)

    def _check_new(self, task: api.Task) -> None:
        done = self._complete.get((slot_key(task), task.revision, task.run))
        if done is not None:
            raise Violation(
                "a job's completions are counted once",
                f"task {short_id(task.id)} of {task.service_name}.{task.slot}{task.node_id} "
                f"r{task.revision} was made, and {short_id(done)} is complete",
            )

    def _check_concurrency(self, key: tuple[str, int, int], earlier: set[SlotKey]) -> None:
        spec, slots = self._mirror.revisions[key[:2]].spec, set(self._at_work[key].values())
        service = self._services.get(key[0])
        limit = spec.replicated_job.max_concurrent
        current = service is not None and (service.task_revision, service.run.number) == key[1:]
        if current and spec.HasField("replicated_job") and slots - earlier and len(slots) > limit:
            raise Violation(
                "a job respects max-concurrent",
                f"{len(slots)} of {short_id(key[0])} r{key[1]}, {limit} allowed",
            )


def _is_active(task: api.Task) -> bool:
    return is_desired_running(task) and task.status.state <= api.TASK_STATE_RUNNING


class ExpiryInvariants:
    """Checks that only `run --rm` services are removed automatically, and only after exiting."""

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        # Tasks are kept in commit order, because clock skew makes their timestamps unreliable.
        self._tasks: dict[str, dict[str, api.Task]] = {}
        # Maps a task's id to the time at which its exit was first stored.
        self._exited_at_ns: dict[str, int] = {}

    def check_entry(self, changes: Sequence[StoreChange], asked_for: Collection[int]) -> None:
        """Check a log entry's service removals, except those that clients requested."""
        for change in changes:
            row = change.row
            if isinstance(row, api.Task):
                tasks = self._tasks.setdefault(row.service_id, {})
                if change.new is not None:
                    tasks[row.id] = row
                    if _has_run(row):
                        self._exited_at_ns.setdefault(row.id, row.meta.updated_at_ns)
                else:
                    tasks.pop(row.id, None)
            elif (
                isinstance(change.old, api.Service)
                and change.new is None
                and change.store_version not in asked_for
            ):
                self._check_removal(change.old, change.at_ns)

    def _check_removal(self, service: api.Service, at_ns: int) -> None:
        spec = self._mirror.spec_of(service)
        if not spec.HasField("remove_after_ns"):
            raise Violation(_RULE, f"{service.name} was not set to expire")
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
        # A paused update starts no more tasks, so accept a finished task of any revision.
        gave_up = is_paused(service) and any(map(_has_run, tasks))
        if spec.replicated.replicas and not has_run and not gave_up:
            raise Violation(_RULE, f"{service.name} r{service.task_revision} is yet to run")
        # A node can change a finished task's status while the removal is being committed, so
        # the leader may have counted from either time.
        ended_at_ns = [
            at
            for task in filter(_has_run, tasks)
            for at in (self._exited_at_ns[task.id], task.meta.updated_at_ns)
        ]
        # The service may be removed early if clock skew puts its task's exit time in the future.
        if ended_at_ns and all(at <= at_ns < at + spec.remove_after_ns for at in ended_at_ns):
            raise Violation(
                "a finished service does not expire early",
                f"{service.name} went {(at_ns - min(ended_at_ns)) / 1e9:g} s after its end",
            )


def _has_run(task: api.Task) -> bool:
    return task.status.state in EXITED_STATES
