"""Refuses the requests of a swarmctl that is too old to make them safely."""

from collections.abc import Sequence

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.model.cluster.features import PEER_LEVEL_MIN, level_of_cluster
from swarm.model.networks.proxy import ROUTERS
from swarm.model.stacks.project_files import COPY_FOLDER, map_copied_images
from swarm.model.volumes import is_inside

# Clients up to this level don't name theirs. Only a request can show that one is too old.
_UNNAMED_LEVEL = 5
_TOO_OLD = (
    "Your swarmctl is too old for this cluster, so nothing was changed. Upgrade it to the version "
    "that the managers run."
)


def check_client(view: View, level: int, request: Message) -> None:
    """Raise FailedPrecondition if the client is too old. `level` is 0 if it has named none."""
    if (level or _UNNAMED_LEVEL) < PEER_LEVEL_MIN:
        raise FailedPrecondition(_TOO_OLD)
    for spec in () if level else _list_specs(request):
        row = view.service_by_name(spec.annotations.name)
        deployed = view.current_spec(row.id) if row else api.ServiceSpec()
        if _adds_domain_as_labels(deployed, spec) or _edits_volume(view, deployed, spec, request):
            raise FailedPrecondition(_TOO_OLD)


def _list_specs(request: Message) -> Sequence[api.ServiceSpec]:
    if isinstance(request, api.CreateServiceRequest | api.UpdateServiceRequest):
        return [request.spec]
    return request.services if isinstance(request, api.DeployStackRequest) else ()


def _adds_domain_as_labels(deployed: api.ServiceSpec, spec: api.ServiceSpec) -> bool:
    """Return True if the spec adds a router such as shop_web-80, which marks an old client."""
    prefix = f"{spec.annotations.name.replace('.', '-')}-"
    labels = spec.annotations.labels
    return any(
        labels.get(f"{ROUTERS}{name}.tls") == "true" and name.removeprefix(prefix).isdecimal()
        for key, name in labels.items()
        if key == f"{ROUTERS}{name}.service" and key not in deployed.annotations.labels
    )


def _edits_volume(
    view: View, deployed: api.ServiceSpec, spec: api.ServiceSpec, request: Message
) -> bool:
    """Return True if a deployment changes the files of a writable path.

    Upgraded nodes keep a file that a container has changed too. Such a client wouldn't notice that.
    """
    old, new = deployed.task.container, spec.task.container
    old_images, new_images = map_copied_images(old), map_copied_images(new)
    is_upgraded = level_of_cluster(view.cluster()) > _UNNAMED_LEVEL
    if not (is_upgraded and old_images and isinstance(request, api.DeployStackRequest)):
        return False
    sent = {one.annotations.name: one.data for one in request.secrets}
    stored = {one.file.name: view.get(api.Secret, one.secret_id) for one in old.secrets}
    return any(old_images.get(name, one) != one for name, one in new_images.items()) or any(
        sent.get(one.secret_name) != (stored.get(one.file.name) or api.Secret()).spec.data
        for one in new.secrets
        if is_inside(one.file.name, COPY_FOLDER) and one.secret_name in sent
    )
