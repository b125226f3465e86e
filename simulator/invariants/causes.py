"""Checks that the leader does nothing without a cause that a user can see.

A cluster that stops a good task, or pauses a good update, still converges in the end.
"""

from __future__ import annotations

from collections.abc import Sequence

from simulator.invariants import terms
from simulator.invariants.mirror import EXITED_STATES, Mirror, created_tasks, task_updates
from simulator.trace import short_id
from simulator.violation import Violation
from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.messages import copy_with
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job, is_scaled_to_zero, replicas_of
from swarm.model.services.tasks import data_of, is_desired_running, is_terminal, slot_key
from swarm.model.services.updates import has_canary, is_paused
from swarm.model.stacks.stacks import stack_of


class CauseInvariants:
    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror

    def check_transaction(self, changes: Sequence[StoreChange], *, is_requested: bool) -> None:
        if is_requested:
            return
        stopped = [
            old
            for old, new in task_updates(changes)
            if is_desired_running(old) and not is_desired_running(new)
        ]
        for change in changes:
            match change.old, change.new:
                case api.Node() as old, api.Node() as new:
                    _check_news(old, new)
                case api.Service() as old, api.Service() as new:
                    self._check_setback(old, new)
                case api.Task() as old, None:
                    self._check_deletion(old)
                case _:
                    pass
        for task in stopped:
            if task.status.state == api.TASK_STATE_RUNNING and self._could_stay(task):
                self._check_stop(task)
            elif task.status.state in EXITED_STATES and not terms.is_excused(task):
                self._check_restart(task, created_tasks(changes))

    def _check_setback(self, old: api.Service, new: api.Service) -> None:
        is_rollback, spec = old.revision != new.revision, self._mirror.spec_of(new)
        if is_rollback and (is_container(spec) or is_scaled_to_zero(spec)):
            return  # The leader starts and stops containers, and stops an import's writers.
        before = self._mirror.spec_of(old)
        if is_rollback and is_job(spec) and spec.task.force_update == before.task.force_update + 1:
            return  # A migration runs again after a restore.
        if is_rollback and new.update.state != api.UPDATE_STATE_ROLLBACK_STARTED:
            raise Violation("the leader invents no spec", f"r{new.revision} of {new.name}")
        if has_canary(old) or not (is_rollback or (is_paused(new) and not is_paused(old))):
            return
        config = terms.config_of(old, before)
        # An update also pauses if it can't roll back.
        is_wanted = config.failure_action == api.UPDATE_FAILURE_ACTION_ROLLBACK or (
            config.failure_action == api.UPDATE_FAILURE_ACTION_PAUSE and not is_rollback
        )
        is_tolerable = new.update.failures <= config.max_failure_ratio * new.update.slots
        has_failure = any(
            task.service_id == old.id and task.revision == old.task_revision and is_terminal(task)
            for task in self._mirror.task_by_id.values()
        )
        if not (is_wanted and has_failure) or (is_tolerable and not is_rollback):
            raise Violation(
                "an update gives up only as its settings say", f"{new.name}: {new.update.message}"
            )

    def _check_deletion(self, task: api.Task) -> None:
        nodes = self._mirror.nodes.get(task.node_id, [None])
        if task.status.state == api.TASK_STATE_RUNNING and not any(map(terms.is_down, nodes)):
            raise Violation("a task is listed until it has ended", _describe(task))

    def _could_stay(self, task: api.Task) -> bool:
        """Return True if neither the task's node nor its data gives a reason to stop it."""
        mirror, spec = self._mirror, self._mirror.spec_of(task)
        nodes = mirror.nodes.get(task.node_id)
        is_evicted = bool(mirror.task_by_id[task.id].evicted)
        is_rolled_back = stack_of(spec.annotations.labels) in mirror.stopped_stacks.values()
        if not nodes or (is_evicted and (data_of(task) or is_rolled_back)):
            return False
        on_node = (one for one in mirror.task_by_id.values() if one.node_id == task.node_id)
        tasks = [one for one in on_node if not is_terminal(one)]
        return all(
            terms.keeps_tasks(node, spec)
            and not terms.is_down(node)
            and all(one.kind != api.CONDITION_KIND_SHUTDOWN for one in node.description.conditions)
            and not (is_evicted and terms.lacks_resources(node, tasks, map(mirror.spec_of, tasks)))
            for node in nodes
        )

    def _check_stop(self, task: api.Task) -> None:
        """Check that the task is surplus, or that its successor is far enough."""
        mirror = self._mirror
        service = mirror.services.get(task.service_id)
        if service is None or is_job(spec := mirror.spec_of(service)) or is_container(spec):
            return
        if spec.task.restart.condition != api.RESTART_CONDITION_ANY:
            return
        if others := mirror.desired_in_slot(task).values():
            if not any(self._takes_over(other, task) for other in others):
                raise Violation("a task runs until its successor is prepared", _describe(task))
            return
        if task.slot:
            left = sum(map(bool, mirror.desired[service.id].values()))
            is_needed = max(left + 1, task.slot) <= replicas_of(service, spec)
        else:
            is_needed = all(terms.suits(node, spec) for node in mirror.nodes[task.node_id])
        if is_needed:
            raise Violation("no task is stopped without a cause", _describe(task))

    def _takes_over(self, successor: api.Task, task: api.Task) -> bool:
        state = successor.status.state
        if state < api.TASK_STATE_ASSIGNED:
            # A small network may have no address for the successor until the task stops.
            is_waiting = successor.desired_state == api.TASK_STATE_READY
            return is_waiting and bool(self._mirror.spec_of(successor).task.networks)
        is_next_to_it = successor.starts_first and successor.desired_state == api.TASK_STATE_RUNNING
        stops_first = task.outgoing and not is_next_to_it
        return state >= (api.TASK_STATE_READY if stops_first else api.TASK_STATE_RUNNING)

    def _check_restart(self, ended: api.Task, created: Sequence[api.Task]) -> None:
        spec = self._mirror.spec_of(ended)
        is_final = spec.task.restart.condition == api.RESTART_CONDITION_NONE or (
            spec.task.restart.condition == api.RESTART_CONDITION_ON_FAILURE
            and ended.status.state == api.TASK_STATE_COMPLETE
        )
        runs = [(slot_key(task), task.revision, task.run) for task in created if not task.by_update]
        if is_final and (slot_key(ended), ended.revision, ended.run) in runs:
            raise Violation("a task restarts only as its policy says", _describe(ended))


def _check_news(old: api.Node, new: api.Node) -> None:
    same = copy_with(new)
    same.meta.CopyFrom(old.meta)
    same.status.changed_at_ns = old.status.changed_at_ns
    if same == old:
        raise Violation("heartbeats are never stored", f"{new.id} is written without news")


def _describe(task: api.Task) -> str:
    return f"task {short_id(task.id)} of {task.service_name}.{task.slot} on {task.node_id}"
