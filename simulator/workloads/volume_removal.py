"""Simulates `volume rm` and `volume prune`, and checks that they spare the volumes in use."""

from __future__ import annotations

import random

from simulator.violation import Violation
from simulator.world import control
from swarm import api
from swarm.manager.core.controlapi import volumes
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import View
from swarm.model.services.tasks import is_terminal
from swarm.worker.core import events


def list_places(view: View) -> list[api.VolumePlace]:
    """Return every volume that a node has reported."""
    return [
        api.VolumePlace(name=volume.name, node_id=node.id)
        for node in view.nodes()
        for volume in node.description.volumes
    ]


def remove_volumes(caller: control.Caller, rng: random.Random) -> control.Steps:
    """Prune all volumes, or try to remove each of them by its name."""
    found = yield from caller.read(rng.choice((_find_prunable, _find_removable)))
    removed: list[api.VolumeRemoval] = []
    for place in found.answer if isinstance(found, control.Done) else ():
        machine = caller.cluster.machine_of(place.node_id)
        if machine.agent.connected:
            caller.cluster.note(machine.name, "removes volume", place.name)
            machine.containers.remove_volumes([place.name])
            machine.agent.submit(events.VolumesRemoved())
            if place.name not in machine.containers.volumes:
                removed.append(api.VolumeRemoval(name=place.name, node_id=place.node_id))
    if removed:
        caller.cluster.goals.reach("volumes", "removed")
        request_id = f"forget.{caller.cluster.new_number()}"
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
                if _mounts(view, service.id, revision, place):
                    raise Violation(
                        "a volume that a service needs is never pruned",
                        f"{place.name} on {place.node_id} belongs to {service.name}",
                    )
    return places


def _find_removable(view: View) -> list[api.VolumePlace]:
    places: list[api.VolumePlace] = []
    for place in list_places(view):
        try:
            volumes.check_free(view, [place])
        except InvalidRequest:
            continue
        places.append(place)
        for task in view.tasks_of_node(place.node_id):
            is_user = _mounts(view, task.service_id, task.revision, place, task.slot)
            if is_user and not is_terminal(task):
                raise Violation(
                    "a volume in use is never removed",
                    f"a task of {task.service_name} uses {place.name} on {place.node_id}",
                )
    return places


def _mounts(
    view: View, service_id: str, revision: int, place: api.VolumePlace, slot: int | None = None
) -> bool:
    """Return True if the revision mounts the volume in this slot. None stands for any slot."""
    spec, node = view.spec(service_id, revision), view.node(place.node_id)
    if spec is None or node is None:
        return False
    volume = next(volume for volume in node.description.volumes if volume.name == place.name)
    if volume.service_id:
        return volume.service_id == service_id and slot in (None, volume.slot)
    number = place.name.rpartition("-")[2] if slot is None else str(slot)
    return any(
        mount.source.replace("{{.Task.Slot}}", number).replace("{{.Node.ID}}", node.id)
        == place.name
        for mount in spec.task.container.mounts
        if mount.source  # An unnamed mount doesn't refer to a reported volume without a name.
    )
