"""Builds users' requests about data, and checks that removals spare the volumes in use."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

from simulator.invariants import CheckedCluster
from simulator.violation import Violation
from simulator.world import control
from swarm import api
from swarm.manager.core.controlapi.data import restores, volumes
from swarm.manager.core.controlapi.data.transfers import plan_transfers, store_transfers
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Ids, View
from swarm.model.services.tasks import is_terminal
from swarm.model.volumes import is_folder
from swarm.worker.core import events


def build_transfers(
    cluster: CheckedCluster,
    request: api.CreateTransferRequest,
    check: Callable[[View, Sequence[api.Transfer]], None] = lambda _view, _rows: None,
) -> control.Build:
    """Build the request as the API does. `check` gets the rows before they are proposed."""

    def build(view: View, ids: Ids, _now_ns: int) -> api.Transaction:
        found: list[api.VolumeBackup] = []
        if request.kind == api.TRANSFER_KIND_RESTORE:
            target, name = restores.find_origin(view, request.name, request.target)
            found = [one.backup for one in cluster.repositories.list_snapshots(target.name, name)]
        rows, _ = plan_transfers(view, request, ids, found)
        check(view, rows)
        return store_transfers(view, rows, "user")

    return build


def list_places(view: View) -> list[api.VolumePlace]:
    """Return every volume that has a node."""
    return [
        api.VolumePlace(name=volume.name, node_id=row.node_id, generation_id=row.generation.id)
        for row in view.rows(api.Dataset)
        for volume in row.volumes
        if row.node_id and not is_folder(volume.name)
    ]


def remove_volumes(
    cluster: CheckedCluster, caller: control.Caller, rng: random.Random
) -> control.Steps:
    """Prune all volumes, or try to remove each of them by its name."""
    return remove_places(cluster, caller, rng.choice((_find_prunable, find_removable)))


def remove_places(
    cluster: CheckedCluster, caller: control.Caller, query: control.Query
) -> control.Steps:
    """Remove the volumes that the query lists, unless a container has them."""
    found = yield from caller.read(query)
    removed: list[api.VolumeRemoval] = []
    for place in found.answer if isinstance(found, control.Done) else ():
        machine = cluster.machine_of(place.node_id)
        stored = machine.containers.store.volumes_of(place.generation_id)
        volume = stored.get(place.name)
        if machine.agent.connected and volume and not machine.containers.is_mounted(volume):
            cluster.note(machine.name, "removes volume", place.name)
            cluster.invariants.volumes.on_removal(stored.pop(place.name))
            machine.agent.submit(events.VolumesRemoved())
            removed.append(api.VolumeRemoval(name=place.name, node_id=place.node_id))
            removed[-1].generation_id = place.generation_id
    if removed:
        cluster.goals.reach("volumes", "removed")
        request_id = f"forget.{cluster.new_number()}"
        yield from caller.write(
            control.Change(
                request_id, lambda view, _ids, _ns: volumes.forget(view, removed, "user")
            )
        )


def _find_prunable(view: View) -> list[api.VolumePlace]:
    needed = volumes.NeededVolumes(view)
    places = [place for place in list_places(view) if not needed.has(place.node_id, place.name)]
    for place in places:
        for service in view.services():
            for revision in (service.revision, service.previous_revision):
                if _mounts(view.spec(service.id, revision), place.name):
                    raise Violation(
                        "a volume that a service needs is never pruned",
                        f"{place.name} on {place.node_id} belongs to {service.name}",
                    )
    return places


def find_removable(view: View) -> list[api.VolumePlace]:
    places: list[api.VolumePlace] = []
    for place in list_places(view):
        try:
            volumes.check_free(view, [place])
        except InvalidRequest:
            continue
        places.append(place)
        for task in view.tasks_of_node(place.node_id):
            if any(one.name == place.name for one in task.volumes) and not is_terminal(task):
                raise Violation(
                    "a volume in use is never removed",
                    f"a task of {task.service_name} uses {place.name} on {place.node_id}",
                )
    return places


def _mounts(spec: api.ServiceSpec | None, name: str) -> bool:
    """Return True if the spec mounts the volume in some slot."""
    if spec is None:
        return False
    slot = name.rpartition("-")[2]
    return any(
        mount.source.replace("{{.Task.Slot}}", slot) == name
        if mount.source
        else name.startswith(f"{spec.annotations.name}.")
        for mount in spec.task.container.mounts
    )
