"""Say whether a dataset can fail over (docs/design/failover.md).

The leader's trigger, the drill and the problems all use the same list of obstacles.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm import api
from swarm.manager.core.datasets import generations, rows, standbys
from swarm.manager.core.scheduler.destinations import Destinations
from swarm.manager.core.scheduler.nodes import NodeSet, count_nodes, list_nodes
from swarm.manager.core.store import View, is_down
from swarm.manager.core.transfers.outcomes import as_text
from swarm.model.failover import AUTO, OFF
from swarm.model.volumes import describe_volume, list_created


def why_no_failover(view: View, nodes: NodeSet, dataset: api.Dataset) -> str:
    """Return sentences that say why the dataset wouldn't fail over by itself now, or ""."""
    obstacle = _find_obstacle(view, nodes, dataset)
    if obstacle or standbys.mode_of(view, dataset) == AUTO:
        return obstacle
    return "Failover is manual."


def judge_standby(view: View, dataset: api.Dataset) -> api.StandbyView:
    """Return what a user sees of a dataset in a pool, without its copy's age."""
    standby, mode = view.node(dataset.standby_node_id), standbys.mode_of(view, dataset)
    shown = api.StandbyView(mode=mode, is_failing_over=standbys.is_failing_over(view, dataset))
    shown.hostname = rows.unique_name(view, standby) if standby else ""
    is_wanted = mode != OFF and bool(standby or rows.list_replicas(view, dataset))
    if is_wanted and not shown.is_failing_over:
        nodes = count_nodes(view, [standby]) if standby else list_nodes(view)
        if obstacle := _find_obstacle(view, nodes, dataset):
            shown.problem = f"The {rows.describe_dataset(dataset)} can't fail over. {obstacle}"
    return shown


def warn_of_quorum(view: View, dataset: api.Dataset) -> str:
    """Return sentences that say that no leader would be left to start a failover, or "".

    This raises no alert, because a cluster with one manager would then have it for good.
    """
    is_needed = standbys.holds_quorum(view, dataset.node_id, if_all_are_up=True)
    if not (is_needed and dataset.standby_node_id):
        return ""
    return (
        f"The {rows.describe_dataset(dataset)} can't fail over. The quorum needs "
        f"{rows.node_name(view, dataset)}. Use three managers."
    )


def _find_obstacle(view: View, nodes: NodeSet, dataset: api.Dataset) -> str:
    return next(filter(None, _list_obstacles(Destinations(view, nodes, dataset))), "")


def _list_obstacles(places: Destinations) -> Iterator[str]:
    view, dataset = places.view, places.dataset
    yield standbys.why_no_standby(view, dataset)
    if not dataset.standby_node_id:
        yield places.why_no_candidate()
        if not dataset.generation.is_in_pool:
            move = f"`swarmctl volume move {rows.reference_to(view, dataset)}`"
            yield f"The data is in a plain folder. Give it a standby with {move}."
        if not rows.list_replicas(view, dataset):
            yield "The data gets a standby once a service uses it."
        yield "No node can be the standby now."
    standby = view.node_name(dataset.standby_node_id)
    if dataset.forks or not generations.is_confirmed(view, dataset):
        yield "The cluster was recovered, so the standby's copy may not be the newest."
    if (node := view.node(dataset.standby_node_id)) and is_down(node):
        yield f"Its standby {standby} is down."
    yield places.why_not_standby(dataset.standby_node_id)
    for other in rows.find_linked(view, dataset):
        yield f"A service also mounts the {rows.describe_dataset(other)}, so it can't follow."
    yield _judge_copy(view, dataset, standby)


def _judge_copy(view: View, dataset: api.Dataset, standby: str) -> str:
    copy, node = standbys.find_copy(view, dataset), view.node(dataset.node_id) or api.Node()
    error = as_text(node.description.data.copy_errors.get(dataset.id, ""))
    if copy is None:
        return f"{standby} has no complete copy yet. {error}".rstrip()
    if copy.taken_at_ns:
        return f"The copy on {standby} is over two minutes old. {error}".rstrip()
    for name in list_created(dataset):
        if name not in copy.volumes:
            return f"The copy on {standby} lacks {describe_volume(name)}."
    if node.spec.availability == api.NODE_AVAILABILITY_PAUSE and not dataset.lease_id:
        return f"{rows.node_name(view, dataset)} is paused, so its tasks need no lease."
    if not dataset.lease_id and is_down(node):
        return f"{rows.node_name(view, dataset)} had no lease, so its tasks may still answer."
    if not dataset.lease_id:
        return f"The quorum needs the standby {standby}, so the tasks need no lease."
    if copy.label.lease_id != dataset.lease_id:
        return f"{rows.node_name(view, dataset)} hasn't confirmed its lease yet."
    return ""
