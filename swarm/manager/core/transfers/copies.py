"""The rules of `volume create --from`, which copies data into a new volume on the same node.

A service that wrote to the original after the copy would lose those writes when it gets the new
volume. So the transaction that ends a copy also scales the original's writers to 0
(docs/design/data.md).
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.orchestrator.containers import scale_to_zero
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_writer, by_writing_service
from swarm.manager.core.volumes import marks, records
from swarm.manager.core.volumes.anonymous import describe_data
from swarm.manager.core.volumes.groups import group_of, mounted_by
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job, is_per_node, is_scaled_to_zero
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.model.volumes import writable_sources


def find_writers(view: View, copy: api.Transfer) -> list[api.Service]:
    """Return the services that would write to the original again after the copy."""
    source = copy.volumes[0]
    ids = {task.service_id for task, name in _list_writes(view, copy.node_id) if name == source}
    group = group_of(view, [source], copy.node_id)
    for replica in group.replicas:
        mount = mounted_by(view, replica, group.node).get(source)
        if replica.slot and mount is not None and not mount.read_only:
            ids.add(replica.service.id)
    record = records.get_record(view, source, copy.node_id) or api.VolumeRecord()
    for service in filter(None, (view.service_by_name(w.service_name) for w in record.writers)):
        if source in _folders_of(view.current_spec(service.id)):
            ids.add(service.id)
    return [one for one in filter(None, map(view.service, sorted(ids))) if _runs_again(view, one)]


def list_unmet_preconditions(view: View, copy: api.Transfer) -> Iterator[str]:
    """Yield the reasons why the copy must fail, as sentences for the user."""
    source, name = copy.volumes
    record = records.get_record(view, source, copy.node_id) or api.VolumeRecord()
    if record.expiry.phase == api.EXPIRY_PHASE_DELETING:
        yield f"The {describe_data(view, source)} has expired, and its node is deleting it."
    if marks.is_disputed(record):
        yield f"The {marks.describe_dispute(view, record)}"
    yield from _check_name_free(view, name, copy.node_id, record)
    yield from _check_writers(view, copy)
    for task, written in _list_writes(view, copy.node_id):
        is_inside = written.startswith(f"{source}/")
        # Global services, such as monitoring agents, often mount a large part of the machine.
        is_around = task.slot and source.startswith(f"{written}/")
        # A task is evicted from a folder only once its node has reported that folder.
        is_late = written == source and copy.phase > api.TRANSFER_PHASE_STOPPING
        if is_inside or is_around or is_late:
            yield (
                f"Service {task.service_name} writes to the {describe_data(view, written)}, so the "
                "copy could be incomplete. Stop that service first."
            )


def stop_writers(ctx: PassContext, copy: api.Transfer) -> list[str]:
    """Scale the original's writers to 0, and return their ids."""
    draft = ctx.draft
    ids = sorted({*copy.writer_ids, *(service.id for service in find_writers(draft, copy))})
    stopped: list[str] = []
    for service in filter(None, map(draft.service, ids)):
        spec = draft.current_spec(service.id)
        if is_per_node(spec) or not _runs_again(draft, service):
            continue
        scale_to_zero(draft, service, spec, "volume create --from")
        stopped.append(service.id)
        # The scheduler could place a waiting task before the orchestrator has removed it.
        for task in list(draft.tasks_of_service(service.id)):
            if is_desired_running(task) and not task.node_id:
                ctx.set_desired(task, api.TASK_STATE_REMOVE)
    return stopped


def _check_name_free(
    view: View, name: str, node_id: str, original: api.VolumeRecord
) -> Iterator[str]:
    rows = records.records_named(view, name)
    node_ids = [
        *(row.node_id for row in rows if row.node_id == node_id or _is_conflicting(row, original)),
        *(node.id for node in records.find_unrecorded(view, name)),
    ]
    if node_ids:
        yield (
            f"There is a volume {name} on {records.node_name(view, name, node_ids[0])} already. "
            f"Choose another name, or delete its data with `swarmctl volume rm {name}`."
        )
    if (view.get_by_name(api.Volume, name) or api.Volume()).options:
        yield f"Volume {name} has driver options, so it can't take a copy. Choose another name."


def _is_conflicting(other: api.VolumeRecord, original: api.VolumeRecord) -> bool:
    """Return False if another node's volume is abandoned, or is the copy for another replica."""
    same_service = set(by_writing_service(other)) & set(by_writing_service(original))
    same_replica = any(slot for _, slot in set(by_writer(other)) & set(by_writer(original)))
    return not (other.abandoned or (other.lineage and same_service and not same_replica))


def _check_writers(view: View, copy: api.Transfer) -> Iterator[str]:
    for service in find_writers(view, copy):
        name, spec = service.name, view.current_spec(service.id)
        writes = f"{name} writes to the {describe_data(view, copy.volumes[0])}"
        if is_per_node(spec):
            yield (
                f"The global service {writes}, and can't be scaled to 0. Remove it first with "
                f"`swarmctl service rm {name}`. Its volumes stay."
            )
        elif is_container(spec):  # An eviction would discard the container's own files.
            yield f"The container {writes}. Stop it first with `swarmctl stop {name}`."
        elif service.HasField("quarantine"):
            yield f"Service {name} is {service.quarantine.reason}."
        elif service.id not in copy.writer_ids:
            yield f"Service {writes} now. Run the command again."


def _list_writes(view: View, node_id: str) -> Iterator[tuple[api.Task, str]]:
    """Yield each of the node's tasks that hasn't ended, with each volume or folder it can write."""
    for task in view.tasks_of_node(node_id):
        if not is_terminal(task):
            spec = view.spec(task.service_id, task.revision) or api.ServiceSpec()
            volumes = (volume.name for volume in task.volumes if volume.writable)
            yield from ((task, name) for name in (*volumes, *task.status.data, *_folders_of(spec)))


def _folders_of(spec: api.ServiceSpec) -> list[str]:
    return writable_sources(spec.task.container.mounts, api.MOUNT_TYPE_BIND)


def _runs_again(view: View, service: api.Service) -> bool:
    """Return False if the service is stopped, or is a job that runs only once."""
    spec = view.current_spec(service.id)
    return not is_scaled_to_zero(spec) and (is_scheduled(service) or not is_job(spec))
