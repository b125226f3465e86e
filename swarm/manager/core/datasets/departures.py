"""Find the paths at which a change of a spec gives a replica another volume."""

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.store import View
from swarm.model.volumes import clean_path


def find_switched_path(view: View, service: api.Service, older: api.ServiceSpec) -> str:
    """Return a path at which a replica has run with a new volume in place of that of `older`.

    Its newest writes are then in the new volume, so only a user may send it back.
    """
    entries = list_switched(view, service, older, view.current_spec(service.id))
    left = {one.target for one in entries if one.has_left}
    used = {one.target for one in entries if not one.has_left}
    return min(left & used, default="")


def list_switched(
    view: View, service: api.Service, older: api.ServiceSpec, newer: api.ServiceSpec
) -> list[api.VolumeUser]:
    """Return the service's uses of data at the paths at which the specs mount different things."""
    now, before = _source_by_path(newer), _source_by_path(older)
    volumes = (volume for dataset in rows.of_service(view, service) for volume in dataset.volumes)
    entries = (one for volume in volumes for one in volume.users if one.service == service.name)
    return [one for one in entries if now.get(one.target, "") != before.get(one.target, "")]


def _source_by_path(spec: api.ServiceSpec) -> dict[str, str]:
    return {clean_path(one.target): one.source for one in spec.task.container.mounts}
