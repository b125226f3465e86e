"""Checks that two nodes keep each image that a service runs, and that none keeps another."""

from __future__ import annotations

from simulator.world.cluster import Cluster
from swarm import api
from swarm.manager.core.store import View
from swarm.model.images.reference import image_key
from swarm.model.services.containers import is_one_off
from swarm.model.services.tasks import runs_as_desired


def find_image_problem(cluster: Cluster, view: View) -> str | None:
    """Describe an image with too few replicas, or one that is kept in vain. Else return None."""
    if not cluster.scenario.has_images:
        return None
    machines = [machine for machine in cluster.machines.values() if machine.powered]
    # A manager may keep any image, but a worker only one that it may run.
    expected = min(2, sum(machine.manager is not None for machine in machines))
    for task in filter(runs_as_desired, view.tasks()):
        service = view.service(task.service_id) or api.Service()
        spec = view.spec(task.service_id, task.revision) or api.ServiceSpec()
        is_live = task.revision in (service.task_revision, service.stable_revision)
        if is_live and not (is_one_off(spec) or service.HasField("quarantine")):
            image = spec.task.container.image
            keepers = (one for one in machines if one.name in service.image_keeper_ids)
            count = sum(image in one.images.duties & one.images.stored for one in keepers)
            if count < expected:
                return f"{count} nodes keep the image of {service.name}"
    used: set[str] = set()
    for service in view.services():
        revisions = (service.revision, service.task_revision, service.stable_revision)
        specs = filter(None, (view.spec(service.id, revision) for revision in revisions))
        images = {spec.task.container.image for spec in specs}
        used |= images
        if any(
            images - one.images.duties for one in machines if one.name in service.image_keeper_ids
        ):
            return f"a keeper of {service.name} doesn't know its duty"
    for machine in machines:
        reported = {one.key for one in machine.description.images.kept}
        if reported != set(map(image_key, machine.images.duties)):
            return f"{machine.name} hasn't reported the images that it must keep"
        if unused := {one for one in machine.images.duties - used if "@" not in one}:
            return f"{machine.name} keeps the image {min(unused)} for no service"
    return None
