"""Say whether a spec would send a replica back to a volume that it has left."""

from swarm import api
from swarm.manager.core.datasets import rows
from swarm.manager.core.store import View
from swarm.model.volumes import clean_path


def find_switched_path(view: View, service: api.Service, older: api.ServiceSpec) -> str:
    """Return a path at which a replica has run with a new volume in place of that of `older`.

    Its newest writes are then in the new volume, so only a user may send it back.
    """
    now, before = _source_by_path(view.current_spec(service.id)), _source_by_path(older)
    volumes = (volume for dataset in rows.of_service(view, service) for volume in dataset.volumes)
    entries = [one for volume in volumes for one in volume.users if one.service == service.name]
    left, used = ({one.target for one in entries if one.has_left == was} for was in (True, False))
    return min(
        (path for path in left & used if now.get(path, "") != before.get(path, "")), default=""
    )


def _source_by_path(spec: api.ServiceSpec) -> dict[str, str]:
    return {clean_path(one.target): one.source for one in spec.task.container.mounts}
