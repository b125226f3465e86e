"""Keep the only writer of a file server's volume from running twice (docs/design/nodes.md).

A node that is down may only be cut off from the managers, and may still reach the file server. We
can't fence it there. So the next task waits until the old one has stopped, or until a user has
drained or removed that node.
"""

from __future__ import annotations

from itertools import takewhile

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.store import View, is_down
from swarm.model.quoting import quote_operand
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.containers import has_started
from swarm.model.services.modes import is_job
from swarm.model.services.settings import MULTI_WRITER
from swarm.model.services.tasks import is_terminal, slot_key
from swarm.model.services.updates import list_data_mounts
from swarm.model.volumes import (
    clean_path,
    describe_volume,
    is_named_volume,
    is_remote_volume,
    is_scratch_path,
    is_system_path,
)


def find_exclusive_source(view: View, task: api.Task) -> str:
    """Return a volume or path outside any dataset that only this replica writes to, or ""."""
    spec = view.spec(task.service_id, task.revision)
    mounts = list_data_mounts(spec) if spec is not None and task.slot else ()
    current = view.current_spec(task.service_id)
    if not mounts or is_job(current) or MULTI_WRITER.value_in(current):
        return ""
    tied = {volume.name for volume in rows.list_ties(view, task)}
    for mount in filter(_is_reachable_elsewhere, mounts):
        place = mount.source + mount.volume_subpath
        is_own = ".Task.Slot" in place or most_replicas(current) <= 1
        source = clean_path(mount.source) if mount.type == api.MOUNT_TYPE_BIND else mount.source
        if is_own and ".Task.ID" not in place and source not in tied:
            return source
    return ""


def _is_reachable_elsewhere(mount: api.Mount) -> bool:
    if mount.type == api.MOUNT_TYPE_BIND:
        path = clean_path(mount.source)
        return not (is_system_path(path) or is_scratch_path(path))
    return is_named_volume(mount) and is_remote_volume(mount)


def may_still_write(view: View, task: api.Task) -> bool:
    """Return True if the task's node is down, and nobody has confirmed that it is off."""
    node, state = view.node(task.node_id), task.status.state
    if node is None or not is_down(node) or node.spec.availability == api.NODE_AVAILABILITY_DRAIN:
        return False
    has_ended = is_terminal(task) and state != api.TASK_STATE_ORPHANED
    was_sent = state >= api.TASK_STATE_ASSIGNED
    if has_ended or not was_sent or _is_replaced(view, task):
        return False
    return bool(find_exclusive_source(view, task))


def _is_replaced(view: View, task: api.Task) -> bool:
    """Return True if a later task has run, which means that the wait for this one has ended."""
    newest_first = reversed(list(view.tasks_of_slot(*slot_key(task))))
    return any(map(has_started, takewhile(lambda one: one.id != task.id, newest_first)))


def describe_wait(view: View, task: api.Task) -> str:
    """Say which old writer a task waits for and how to end the wait, or return ""."""
    others = (
        view.tasks_of_slot(*slot_key(task)) if task.desired_state == api.TASK_STATE_READY else ()
    )
    old = next((one for one in others if one.id != task.id and may_still_write(view, one)), None)
    node = view.node(old.node_id) if old is not None else None
    if old is None or node is None:
        return ""
    name, what = rows.unique_name(view, node), describe_volume(find_exclusive_source(view, old))
    return (
        f"waits for {name}, where its old task may still write to {what}. To start it elsewhere, "
        f"switch {name} off and run `swarmctl node update --availability drain "
        f"{quote_operand(name)}`. If two tasks can share these files, add the label "
        f"{MULTI_WRITER.label}=true."
    )
