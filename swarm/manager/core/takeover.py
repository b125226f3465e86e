"""What a new leader counts before it decides: what each task holds of its node."""

from __future__ import annotations

from itertools import islice

from swarm import api
from swarm.manager.core.orchestrator import node as nodes
from swarm.manager.core.orchestrator.work_queue import WorkQueue
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.scheduler.scheduler import Scheduler
from swarm.manager.core.store import View, is_terminal, slot_key


class Takeover:
    """Goes over all tasks in slices, so that no turn of the loop is long.

    A task that must leave its node (the last leader died before it could say so) is found on the
    way.
    """

    def __init__(
        self, view: View, scheduler: Scheduler, work_queue: WorkQueue, quarantine: Quarantine
    ) -> None:
        self._task_ids = iter([task.id for task in view.tasks()])
        self._scheduler = scheduler
        self._work_queue = work_queue
        self._quarantine = quarantine

    def count(self, view: View, most: int) -> bool:
        """Count the next tasks, `most` of them. Return False if there was none."""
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
