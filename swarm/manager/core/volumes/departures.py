"""Remember that a replica has left a volume, because it has run with another one at that path.

Its newest writes are then in the other volume, so only a user may send it back
(docs/design/data.md).
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import dropwhile

from swarm import api
from swarm.manager.core.store import Draft, View
from swarm.manager.core.store.kinds import by_writing_service
from swarm.manager.core.volumes import anonymous, records
from swarm.model.messages import copy_with
from swarm.model.services.tasks import data_of, is_desired_running, slot_key
from swarm.model.volumes import clean_path


def record_departures(draft: Draft, task: api.Task) -> None:
    """Mark the volumes that a running task's replica has had at the task's paths before."""
    spec = draft.spec(task.service_id, task.revision)
    is_up = task.status.state == task.desired_state == api.TASK_STATE_RUNNING
    if not is_up or spec is None or not anonymous.can_inherit(spec):
        return
    replica = (task.service_name, task.slot)
    paths = {*_source_by_path(spec), *task.status.targets.values()}
    if task.slot:
        rows = records.records_written_by(draft, *replica)
    else:
        rows = records.active_on_node(draft, task.node_id)
    # During an update, a task still runs next to its successors, which decide about these volumes.
    of_slot = filter(is_desired_running, draft.tasks_of_slot(*slot_key(task)))
    tasks = list(dropwhile(lambda other: other.id != task.id, of_slot))
    undecided = {name for one in tasks for name in data_of(one)} if len(tasks) > 1 else ()
    for old in [row for row in rows if row.name not in undecided]:
        record = copy_with(old)
        for writer in record.writers:
            if (writer.service_name, writer.slot) == replica and _path_of(old, writer) in paths:
                writer.has_left = old.name not in data_of(task)
                if writer.has_left:
                    writer.may_leave_after = ""
        if record != old:
            draft.replace(record)


def find_switched_path(view: View, service: api.Service, older: api.ServiceSpec) -> str:
    """Return a path at which a replica has left a volume, and `older` mounts something else."""
    switches = list_switches(view, older, view.current_spec(service.id))
    return next((path for path, writer in switches if writer.has_left), "")


def list_switches(
    view: View, older: api.ServiceSpec, newer: api.ServiceSpec
) -> Iterator[tuple[str, api.VolumeWriter]]:
    """Yield each path with data at which the specs mount different things, and its writer."""
    name, now, before = newer.annotations.name, _source_by_path(newer), _source_by_path(older)
    for record in view.find(api.VolumeRecord, by_writing_service, name):
        for writer in record.writers:
            path = _path_of(record, writer)
            if writer.service_name == name and now.get(path) != before.get(path):
                yield path, writer


def _path_of(record: api.VolumeRecord, writer: api.VolumeWriter) -> str:
    return clean_path(writer.target or record.target)


def _source_by_path(spec: api.ServiceSpec) -> dict[str, str]:
    return {clean_path(one.target): one.source for one in spec.task.container.mounts if one.source}
