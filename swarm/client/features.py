"""Refuse requests that older nodes would get wrong (decision 91).

Clients must check this too, because an older manager ignores the fields that it doesn't know.
"""

from __future__ import annotations

from swarm import api
from swarm.client.connection import Connection
from swarm.client.errors import SwarmError
from swarm.model import features
from swarm.model.stacks import stack_of
from swarm.model.units import name_all


def check_features(connection: Connection, request: object) -> None:
    """Raise SwarmError if the request uses a feature that some nodes lack."""
    feature = max(features.features_of(request), default=None)
    if feature is not None and not is_enabled(connection, feature):
        raise SwarmError(features.describe_refusal(feature, _list_nodes(connection)))


def is_enabled(connection: Connection, feature: features.Feature) -> bool:
    answer = connection.call(lambda s: s.control.GetCluster, api.GetClusterRequest())
    return features.is_enabled(feature, answer.cluster.cluster)


def check_data_kept(
    connection: Connection, change: api.PlannedChange | api.RemoveStackRequest
) -> None:
    """Raise SwarmError if the change removes a service whose volumes older nodes would delete."""
    if is_enabled(connection, features.KEPT_VOLUMES):
        return
    nodes = _list_nodes(connection)
    owner_ids = {volume.service_id for node in nodes for volume in node.description.volumes}
    removed = _find_removed(connection, change) if any(owner_ids) else {}
    names = sorted(
        spec.annotations.name
        for service_id, spec in removed.items()
        if service_id in owner_ids and not spec.HasField("remove_after_ns")
    )
    if names:
        raise SwarmError(
            f"This would remove {name_all('service', names)}, whose data could be deleted. "
            + features.describe_refusal(features.KEPT_VOLUMES, nodes)
        )


def _find_removed(
    connection: Connection, change: api.PlannedChange | api.RemoveStackRequest
) -> dict[str, api.ServiceSpec]:
    """Map the id of each service that the change would remove to its spec."""
    if isinstance(change, api.PlannedChange):
        plan = connection.call(lambda s: s.control.Plan, api.PlanRequest(changes=[change]))
        return {one.id: one.old_service for one in plan.objects if not one.HasField("new_service")}
    views = connection.call(lambda s: s.control.ListServices, api.ListServicesRequest()).services
    own = (view for view in views if stack_of(view.spec.annotations.labels) == change.name)
    return {view.service.id: view.spec for view in own}


def _list_nodes(connection: Connection) -> list[api.Node]:
    views = connection.call(lambda s: s.control.ListNodes, api.ListNodesRequest()).nodes
    return [view.node for view in views]
