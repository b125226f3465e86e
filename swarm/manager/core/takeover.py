"""Load the resource usage of all tasks into a new leader's scheduler."""

from __future__ import annotations

from itertools import islice

from swarm import api
from swarm.manager.core.orchestrator import node as nodes
from swarm.manager.core.orchestrator.work_queue import WorkQueue
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.scheduler.scheduler import Scheduler
from swarm.manager.core.store import View, is_terminal, slot_key


class Takeover:
    """Loads all tasks into a new leader's scheduler, in batches that don't block the loop.

    It also queues tasks that the previous leader should have evicted from their nodes.
    """

    def __init__(
        self, view: View, scheduler: Scheduler, work_queue: WorkQueue, quarantine: Quarantine
    ) -> None:
        self._task_ids = iter([task.id for task in view.tasks()])
        self._scheduler = scheduler
        self._work_queue = work_queue
        self._quarantine = quarantine

    def count(self, view: View, most: int) -> bool:
        """Load up to `most` tasks into the scheduler. Return False if none were left."""
        any_left = False
        for task_id in islice(self._task_ids, most):
            any_left = True
            task = view.task(task_id)
            if task is not None:
                with self._quarantine.guard(api.TABLE_SERVICE, task.service_id):
                    self._count_task(task, view)
        return any_left

    def _count_task(self, task: api.Task, view: View) -> None:
        self._scheduler.task_changed(task, view)
        if is_terminal(task):
            self._scheduler.nodes.record_failure(task)
        elif task.node_id:
            demand = self._scheduler.nodes.demand(view, task.service_id, task.revision)
            if not nodes.keeps_tasks(view.node(task.node_id), demand):
                self._work_queue.add_slot(slot_key(task))
