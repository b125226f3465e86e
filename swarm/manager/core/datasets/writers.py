"""Keep a task from starting on a volume while the volume's previous writer is still stopping.

The agent checks this again before it starts a task (swarm/worker/core/data/writers.py). Only the
managers know that a service was removed before its tasks are told to stop.
"""

from __future__ import annotations

from collections.abc import Collection

from swarm import api
from swarm.manager.core.store import View
from swarm.model.services.settings import MULTI_WRITER
from swarm.model.services.tasks import is_desired_running, is_terminal, slot_key


def find_stopping_writer(
    view: View, task: api.Task, node_id: str, names: Collection[str]
) -> api.Task | None:
    """Return a task that must end before `task` may use these volumes or folders on the node."""
    for other in view.tasks_of_node(node_id) if names else ():
        if other.id != task.id and _writes_to(other, names) and _must_end_first(view, other, task):
            return other
    return None


def _writes_to(task: api.Task, names: Collection[str]) -> bool:
    written = [*(volume.name for volume in task.volumes if volume.writable), *task.status.data]
    return not is_terminal(task) and any(name in names for name in written)


def _must_end_first(view: View, writer: api.Task, task: api.Task) -> bool:
    if slot_key(writer) != slot_key(task):
        is_leaving = not is_desired_running(writer) or view.service(writer.service_id) is None
        return is_leaving and not MULTI_WRITER.value_in(view.current_spec(task.service_id))
    if task.desired_state == api.TASK_STATE_READY:
        return False  # The task is only prepared. The orchestrator starts it after its predecessor.
    is_start_first = writer.revision != task.revision and task.replaces != writer.id
    return not (is_start_first and is_desired_running(writer))
