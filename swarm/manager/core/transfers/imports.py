"""The rules of `volume create --from`, which copies files into a new volume.

A service that wrote to the source after the copy would lose those writes when it gets the new
volume. So the transaction that ends an import also scales the source's writers to 0.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.datasets.generations import derive_id, is_confirmed
from swarm.manager.core.orchestrator.containers.containers import scale_to_zero
from swarm.manager.core.orchestrator.context import PassContext
from swarm.manager.core.scheduler.destinations import dataset_of
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_mounted_volume, by_outside_volume
from swarm.model.limits import DATASET_VOLUMES_MAX
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job, is_per_node, is_scaled_to_zero
from swarm.model.services.schedules import is_scheduled
from swarm.model.services.tasks import is_desired_running, is_terminal
from swarm.model.stacks.stacks import project_of, stack_of_name
from swarm.model.volumes import describe_volume, is_folder, is_inside, writable_sources


def find_source(view: View, transfer: api.Transfer) -> api.DatasetVolume | None:
    """Return the source if it is a volume or folder of the transfer's dataset."""
    stored = view.get(api.Dataset, transfer.dataset_id) or api.Dataset()
    return rows.find_volume(stored, transfer.sources[0])


def guess_owner(view: View, name: str) -> api.DatasetOwner:
    """Return the owner of a new volume. The first stack that mounts it corrects a wrong guess."""
    for service, row in view.find_current(by_mounted_volume, name):
        stack = project_of(row.spec)
        return api.DatasetOwner(name=stack or service.name, is_stack=bool(stack))
    return api.DatasetOwner(name=stack_of_name(name) or name, is_stack=bool(stack_of_name(name)))


def choose_dataset(view: View, transfer: api.Transfer) -> api.Dataset:
    """Return the dataset that gets the copy. One stack's restore must not replace another's data.

    A replica's copy stays with that replica.
    """
    source, owner = dataset_of(view, transfer), guess_owner(view, transfer.volumes[0].name)
    is_other_stack = source.owner.is_stack and owner.is_stack and source.owner.name != owner.name
    if source.owner.service or not is_other_stack:
        return source
    for home in rows.of_owner(view, owner.name):
        is_usable = is_confirmed(view, home) and not home.forks
        is_near = (home.owner, home.node_id) == (owner, transfer.to_node_id)
        if is_usable and is_near and len(home.volumes) < DATASET_VOLUMES_MAX:
            return home
    return api.Dataset(id=derive_id(view, f"dataset {transfer.id}"), owner=owner)


def find_writers(view: View, transfer: api.Transfer) -> list[api.Service]:
    """Return the services that would write to the source again after the copy."""
    users = rows.list_users(view, find_source(view, transfer) or api.DatasetVolume())
    by_id = {one.service.id: one.service for user, one in users if user.writes}
    return [by_id[key] for key in sorted(by_id) if _runs_again(view, by_id[key])]


def list_unmet_preconditions(view: View, transfer: api.Transfer) -> Iterator[str]:
    """Yield the reasons why the import must fail, as sentences for the user."""
    source, name = transfer.sources[0], transfer.volumes[0].name
    dataset, node_id = dataset_of(view, transfer), transfer.to_node_id
    # Each replica of a service from Docker Swarm has a volume of this name on its node.
    is_one_of_many = source == name and len(view.find(api.Node, by_outside_volume, name)) > 1
    rival = None if is_one_of_many else rows.find_rival(view, dataset, name, node_id)
    for other in filter(None, (*rows.with_volume(view, name, node_id), rival)):
        yield (
            f"There is a volume {name} on {rows.node_name(view, other)} already. Choose another "
            f"name, or delete its data with `swarmctl volume rm {name}`."
        )
    if (view.get_by_name(api.Volume, name) or api.Volume()).options:
        yield f"Volume {name} has driver options, so it can't take a copy. Choose another name."
    yield from _check_writers(view, transfer)
    if is_folder(source):
        yield from check_outside_writers(view, transfer, source)


def _check_writers(view: View, transfer: api.Transfer) -> Iterator[str]:
    for service in find_writers(view, transfer):
        name, spec = service.name, view.current_spec(service.id)
        writes = f"{name} writes to the {describe_volume(transfer.sources[0])}"
        if is_per_node(spec):
            yield (
                f"The global service {writes}, and can't be scaled to 0. Remove it first with "
                f"`swarmctl service rm {name}`. Its volumes stay."
            )
        elif is_container(spec):  # An eviction would discard the container's own files.
            yield f"The container {writes}. Stop it first with `swarmctl stop {name}`."
        elif service.id not in transfer.writer_ids:
            yield f"Service {writes} now. Run the command again."


def check_outside_writers(view: View, transfer: api.Transfer, folder: str) -> Iterator[str]:
    """Yield a reason for each task that can change the folder, and that the transfer won't stop."""
    for task in view.tasks_of_node(transfer.to_node_id):
        is_stopped = any(one.dataset_id == transfer.dataset_id for one in task.volumes)
        spec = view.spec(task.service_id, task.revision) or api.ServiceSpec()
        for path in writable_sources(spec.task.container.mounts, api.MOUNT_TYPE_BIND):
            # Global services, such as monitoring agents, often mount a large part of the machine.
            overlaps = is_inside(path, folder) or (task.slot and is_inside(folder, path))
            is_member = is_stopped and (path == folder or transfer.kind != api.TRANSFER_KIND_IMPORT)
            if overlaps and not (is_member or is_terminal(task)):
                yield f"Service {task.service_name} writes to the folder {path}. Stop it first."


def stop_writers(ctx: PassContext, transfer: api.Transfer) -> list[str]:
    """Scale the source's writers to 0, and return their ids."""
    services = find_writers(ctx.draft, transfer)
    for service in services:
        scale_to_zero(
            ctx.draft, service, ctx.draft.current_spec(service.id), "volume create --from"
        )
        remove_waiting_tasks(ctx, service)
    return [service.id for service in services]


def remove_waiting_tasks(ctx: PassContext, service: api.Service) -> None:
    """Remove the tasks that the scheduler could place before the orchestrator has a look."""
    for task in list(ctx.draft.tasks_of_service(service.id)):
        if is_desired_running(task) and task.status.state < api.TASK_STATE_ASSIGNED:
            ctx.set_desired(task, api.TASK_STATE_REMOVE)


def _runs_again(view: View, service: api.Service) -> bool:
    """Return False if the service is stopped, or is a job that runs only once."""
    spec = view.current_spec(service.id)
    return not is_scaled_to_zero(spec) and (is_scheduled(service) or not is_job(spec))
