"""Refuses the requests of a swarmctl that is more than one release behind this manager."""

from collections.abc import Sequence

from google.protobuf.message import Message

from swarm import api
from swarm.manager.core.errors import FailedPrecondition
from swarm.manager.core.store import View
from swarm.model.cluster.features import PEER_LEVEL_MIN
from swarm.model.networks.proxy import ROUTERS

# Clients up to this level don't name theirs. Only a request can show that one is even older.
_UNNAMED_LEVEL = 5
_TOO_OLD = (
    "Your swarmctl is too old for this cluster, so nothing was changed. Upgrade it to the version "
    "that the managers run."
)


def check_client(view: View, level: int, request: Message) -> None:
    """Raise FailedPrecondition if the client is too old. `level` is 0 if it has named none."""
    unnamed_specs = () if level else _list_specs(request)
    if (level or _UNNAMED_LEVEL) < PEER_LEVEL_MIN or any(
        _adds_domain_as_labels(view, spec) for spec in unnamed_specs
    ):
        raise FailedPrecondition(_TOO_OLD)


def _list_specs(request: Message) -> Sequence[api.ServiceSpec]:
    if isinstance(request, api.CreateServiceRequest | api.UpdateServiceRequest):
        return [request.spec]
    return request.services if isinstance(request, api.DeployStackRequest) else ()


def _adds_domain_as_labels(view: View, spec: api.ServiceSpec) -> bool:
    """Return True if the spec has a new router such as shop_web-80, as clients once wrote."""
    prefix = f"{spec.annotations.name.replace('.', '-')}-"
    row = view.service_by_name(spec.annotations.name)
    deployed = view.current_spec(row.id) if row else api.ServiceSpec()
    labels = spec.annotations.labels
    return any(
        labels.get(f"{ROUTERS}{name}.tls") == "true" and name.removeprefix(prefix).isdecimal()
        for key, name in labels.items()
        if key == f"{ROUTERS}{name}.service" and key not in deployed.annotations.labels
    )
