"""Say whether a dataset can fail over (docs/design/failover.md).

The leader's trigger, the drill and the problems all use `why_no_failover`.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.datasets import generations, rows, standbys
from swarm.manager.core.scheduler.destinations import Destinations, find_linked
from swarm.manager.core.scheduler.nodes import NodeSet
from swarm.manager.core.store import View
from swarm.model.failover import AUTO
from swarm.model.volumes import describe_volume


def why_no_failover(view: View, nodes: NodeSet, dataset: api.Dataset) -> str:
    """Return sentences that say why the dataset wouldn't fail over by itself now, or ""."""
    return next(filter(None, _list_obstacles(Destinations(view, nodes, dataset))), "")


def _list_obstacles(places: Destinations) -> Iterator[str]:
    view, dataset = places.view, places.dataset
    move = f"`swarmctl volume move {rows.reference_to(view, dataset)}`"
    yield standbys.why_no_standby(view, dataset)
    if not dataset.standby_node_id:
        if not places.wants_pool():
            yield places.describe_no_standby()
        elif not dataset.generation.is_in_pool:
            yield f"The data is in a plain folder. Give it a standby with {move}."
        yield "No node can be the standby now."
    standby = view.node_name(dataset.standby_node_id)
    if standbys.mode_of(view, dataset) != AUTO:
        yield f"Failover is manual. Continue on {standby} with {move}."
    if dataset.forks or not generations.is_confirmed(view, dataset):
        yield "The cluster was recovered, so the standby's copy may not be the newest."
    yield places.why_not_standby(dataset.standby_node_id)
    for other in find_linked(view, dataset):
        yield f"A service also mounts the {rows.describe_dataset(other)}, so it can't follow."
    yield _judge_copy(view, dataset, standby)


def _judge_copy(view: View, dataset: api.Dataset, standby: str) -> str:
    copy, node = standbys.find_copy(view, dataset), view.node(dataset.node_id) or api.Node()
    error = node.description.data.copy_errors.get(dataset.id, "")
    if copy is None:
        return f"{standby} has no complete copy yet. {error}".rstrip()
    if copy.taken_at_ns:
        return f"The copy on {standby} is over two minutes old. {error}".rstrip()
    for volume in dataset.volumes:
        if volume.created and not volume.device and volume.name not in copy.volumes:
            return f"The copy on {standby} lacks {describe_volume(volume.name)}."
    if node.spec.availability == api.NODE_AVAILABILITY_PAUSE and not dataset.lease_id:
        return f"{rows.node_name(view, dataset)} is paused, so its tasks need no lease."
    if not dataset.lease_id:
        return f"The quorum needs the standby {standby}, so the tasks need no lease."
    if copy.label.lease_id != dataset.lease_id:
        return f"{rows.node_name(view, dataset)} hasn't confirmed its lease yet."
    return ""
