"""Checks that no task starts with an empty volume while its data is on another node."""

from __future__ import annotations

from collections.abc import Sequence

from swarm import api
from swarm.manager.core.store import StoreChange
from swarm.model.tasks import is_desired_running, is_terminal, slot_key
from swarm.simulation.invariants.mirror import Mirror, created_tasks
from swarm.simulation.trace import short_id
from swarm.simulation.violation import Violation


class VolumeInvariants:
    """Checks that tasks are placed on the nodes that hold their volumes.

    The check ignores volumes that first appeared in a node's latest update, because the scheduler
    may not have seen them yet.
    """

    def __init__(self, mirror: Mirror) -> None:
        self._mirror = mirror
        # Maps a pending task's ID to its predecessor, if the history limit has deleted that task.
        self._deleted_predecessor: dict[str, api.Task] = {}

    def check_entry(self, changes: Sequence[StoreChange]) -> None:
        created = {task.id for task in created_tasks(changes)}
        for change in changes:
            old, new = change.old, change.new
            if new is None and isinstance(old, api.Task) and _was_replaced(old):
                for task_id in self._mirror.desired_in_slot(old).keys() - created:
                    self._deleted_predecessor[task_id] = old
        for change in changes:
            old, new = change.old, change.new
            if (
                isinstance(new, api.Task)
                and new.status.state >= api.TASK_STATE_ASSIGNED
                and not _had_node(old)
            ):
                self._check_placed(new)

    def _check_placed(self, task: api.Task) -> None:
        if not task.slot:
            return
        for name in self._volumes_of(task):
            known = {
                node_id for node_id, rows in self._mirror.nodes.items() if _all_have(rows, name)
            }
            earlier = [
                other
                for other in self._mirror.tasks[slot_key(task)].values()
                if other.id != task.id and _had_node(other)
            ]
            if not earlier and task.id in self._deleted_predecessor:
                earlier = [self._deleted_predecessor[task.id]]
            own = {other.node_id for other in earlier} & known
            is_back = any(other.node_id == task.node_id for other in earlier)
            if own and not (is_back and self._any_has(task.node_id, name)):
                raise Violation(
                    "a task goes back to its volume",
                    f"task {short_id(task.id)} of {task.service_name} went to {task.node_id}, "
                    f"and its volume {name} is on {', '.join(sorted(own))}",
                )
            if known and not self._may_find(task, name, known, earlier):
                raise Violation(
                    "no task starts with an empty volume while one with data is known",
                    f"task {short_id(task.id)} of {task.service_name} went to {task.node_id}, and "
                    f"volume {name} is on {', '.join(sorted(known))}",
                )

    def _may_find(
        self, task: api.Task, name: str, known: set[str], earlier: Sequence[api.Task]
    ) -> bool:
        if self._any_has(task.node_id, name):
            return True
        if any(other.node_id == task.node_id for other in earlier):
            return True
        others = [
            other
            for tasks in self._mirror.tasks.values()
            for other in tasks.values()
            if other.id != task.id and _had_node(other)
        ]
        # Another task on this node may be about to create the volume.
        if any(
            other.node_id == task.node_id and name in self._volumes_of(other)
            for other in others
            if not is_terminal(other)
        ):
            return True
        # A new replica may get a new volume if other replicas use all the existing ones. A task
        # that has just failed still counts, because its replica returns to the same node.
        siblings = {
            o.node_id for o in others if o.service_id == task.service_id and is_desired_running(o)
        }
        return not earlier and known <= siblings

    def _any_has(self, node_id: str, name: str) -> bool:
        return any(_has_volume(row, name) for row in self._mirror.nodes.get(node_id, ()))

    def _volumes_of(self, task: api.Task) -> set[str]:
        """Return the names of the task's named volumes and known anonymous volumes."""
        mounts = self._mirror.spec_of(task).task.container.mounts
        sources = [mount.source for mount in mounts if mount.type == api.MOUNT_TYPE_VOLUME]
        named = {source.replace("{{.Task.Slot}}", str(task.slot)) for source in sources if source}
        anonymous = {
            volume.name
            for rows in self._mirror.nodes.values()
            for volume in rows[0].description.volumes
            if (volume.service_id, volume.slot) == (task.service_id, task.slot)
        }
        return named | anonymous


def _had_node(task: object) -> bool:
    return (
        isinstance(task, api.Task)
        and task.status.state >= api.TASK_STATE_ASSIGNED
        and task.node_id != ""
    )


def _was_replaced(task: api.Task) -> bool:
    return _had_node(task) and task.desired_state == api.TASK_STATE_SHUTDOWN


def _has_volume(row: api.Node, name: str) -> bool:
    name = name.replace("{{.Node.ID}}", row.id)
    volumes = {volume.name for volume in row.description.volumes}
    return name in volumes and name not in row.abandoned_volumes


def _all_have(rows: Sequence[api.Node], name: str) -> bool:
    return bool(rows) and all(_has_volume(row, name) for row in rows)
