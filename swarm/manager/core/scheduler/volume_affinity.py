"""Volume affinity: schedule a task on the node that has its datasets.

A new volume joins the dataset of its stack, unless that node can't run the volume's services. The
first volume of a dataset prefers a node that can run all services with data (see colocation.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import chain

from swarm import api
from swarm.manager.core.datasets import generations, rows
from swarm.manager.core.datasets.bind_sources import list_path_holders
from swarm.manager.core.datasets.mounts import (
    Location,
    find_homes,
    list_outside,
    locate_data,
)
from swarm.manager.core.datasets.policy import find_target_node
from swarm.manager.core.datasets.writers import find_stopping_writer
from swarm.manager.core.scheduler import colocation
from swarm.manager.core.scheduler.colocation import Colocated, Tier
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.filters import Reason, first_rejection
from swarm.manager.core.scheduler.nodes import NODES_PER_TASK, NodeInfo, NodeSet
from swarm.manager.core.scheduler.sample import take_sample
from swarm.manager.core.store import View
from swarm.model.quoting import quote_word


@dataclass(slots=True)
class VolumeAffinity:
    """The limits that a task's data puts on its placement."""

    location: Location
    demand: Demand
    # The task needs the node of one dataset from each list.
    required: list[list[api.Dataset]] = field(default_factory=list[list[api.Dataset]])
    # Says why the task can't start on any node.
    obstacle: str = ""
    # Maps a node's id to a volume that the task would create, and that another replica has there.
    taken_by_node: dict[str, str] = field(default_factory=dict[str, str])
    # The task prefers the nodes that have its mounted paths. If we don't know yet whether its
    # folders are local, it also prefers the nodes of the stack's data.
    preferred_node_ids: set[str] = field(default_factory=set[str])
    # The services that should be able to follow a new dataset, from all to the closest.
    groups: list[Colocated] = field(default_factory=list[Colocated])
    # The node of the backup target. A new dataset there couldn't be backed up.
    avoided_node_id: str = ""

    @property
    def restricts(self) -> bool:
        """True if the data keeps the task off some nodes, and isn't only a preference."""
        return bool(self.required or self.obstacle)

    def select_nodes(self, anywhere: Iterable[NodeInfo] = ()) -> Iterator[str]:
        """Yield the ids of the nodes that the data allows. Without any data, that is `anywhere`."""
        node_ids = (info.node.id for info in anywhere)
        if self.required:
            node_ids = dict.fromkeys(row.node_id for row in self.required[0])
        return (node_id for node_id in node_ids if not self.why_unfit_on(node_id))

    def why_unfit_on(self, node_id: str) -> str:
        """Return why the task's data keeps it off the node, or an empty string."""
        if self.obstacle:
            return "may not have the right data"
        for datasets in self.required:
            if all(row.node_id != node_id for row in datasets):
                return f"doesn't have the {rows.describe_dataset(datasets[0])}"
        taken = self.taken_by_node.get(node_id)
        return f"has another replica's volume {taken}" if taken else ""


def affinity_of(
    view: View, nodes: NodeSet, task: api.Task, declared: Iterable[str] = ()
) -> VolumeAffinity | None:
    """Return the limits that a task's data puts on its placement, or None if there are none."""
    location = locate_data(view, task, declared)
    demand = nodes.demand(view, task.service_id, task.revision)
    affinity = VolumeAffinity(location, demand, obstacle=location.obstacle)
    for _, datasets in location.found:
        if all(row.node_id for row in datasets) and datasets not in affinity.required:
            affinity.required.append(datasets)
    unplaced = (need for need, datasets in location.found if not all(r.node_id for r in datasets))
    for need in (*location.new, *unplaced) if task.slot else ():
        holders = rows.with_volume(view, need.name) if need.is_private else ()
        affinity.taken_by_node |= {row.node_id: need.name for row in holders}
    affinity.obstacle = affinity.obstacle or _describe_outside(view, affinity)
    if not affinity.required:
        _add_folders(view, affinity)
    if holder_ids := list_path_holders(view, task):
        affinity.preferred_node_ids = affinity.preferred_node_ids & {*holder_ids} or {*holder_ids}
    if task.slot and not affinity.required and (location.new or location.found):
        _add_homes(view, nodes, affinity)
    has_data = location.found or location.new or location.optional or affinity.required
    return affinity if has_data or affinity.preferred_node_ids or demand.docker_socket else None


def _describe_outside(view: View, affinity: VolumeAffinity) -> str:
    """Say so if a node has files that the task expects in one of its new volumes."""
    task = affinity.location.user.task
    for need in affinity.location.new:
        for node in list_outside(view, need):
            if affinity.demand.meets_constraints(node) and (task.slot or task.node_id == node.id):
                name = rows.unique_name(view, node)
                source = quote_word(f"{name}:{need.name}")
                return (
                    f"{name} has a volume {need.name} with files that isn't the cluster's. Copy it "
                    f"in with `swarmctl volume create --from {source} {need.name}`, or "
                    "remove it there to start empty."
                )
    return ""


def _add_folders(view: View, affinity: VolumeAffinity) -> None:
    """Send a single replica to the node on which another service has written to its folder."""
    location, demand = affinity.location, affinity.demand
    if location.user.has_siblings:
        return
    for path in rows.written_folders(location.user.current):
        if holders := [row for row in rows.with_volume(view, path) if _allows(view, demand, row)]:
            affinity.required.append(holders)
            return
        affinity.preferred_node_ids = {row.node_id for row in find_homes(view, location, ())} - {""}


def _allows(view: View, demand: Demand, dataset: api.Dataset) -> bool:
    node = view.node(dataset.node_id)
    return node is not None and demand.meets_constraints(node)


def _add_homes(view: View, nodes: NodeSet, affinity: VolumeAffinity) -> None:
    """Tie a task with new volumes to a dataset that they can join, or prepare a free choice."""
    location, task = affinity.location, affinity.location.user.task
    common = [need for need in location.new if not need.is_private]
    needs = [*common, *(need for need, _ in location.found if not need.is_private)]
    sharing = colocation.find_sharing(view, nodes, task, (need.mount.source for need in needs))
    homes = [row for row in (find_homes(view, location, common) if common else ()) if row.node_id]

    def can_join(home: api.Dataset) -> bool:
        info = nodes.get(home.node_id)
        # If the node is lost, a new volume waits with the others until they are restored.
        return info is None or colocation.can_run(info, task, affinity.demand, sharing)

    if fitting := list(filter(can_join, homes)):
        affinity.required.append(fitting)
        doubts = [generations.describe_doubt(view, row) for row in fitting]
        affinity.obstacle = affinity.obstacle or (doubts[0] if all(doubts) else "")
        return
    stack = location.user.stack
    whole = colocation.find_with_data(view, nodes, task, stack) if needs and not homes else {}
    affinity.groups = list(filter(None, [whole | sharing if whole else {}, sharing]))
    if len(nodes) > 1:
        specs = [view.current_spec(row.id) for row in view.services_of_stack(stack)]
        affinity.avoided_node_id = find_target_node(view, specs or [location.user.current])


def choose_for_started(nodes: NodeSet, task: api.Task, affinity: VolumeAffinity) -> str:
    """Return the node for the volumes of an assigned task, or "" to leave it to the scheduler."""
    if affinity.required:
        allowed = list(affinity.select_nodes()) or [affinity.required[0][0].node_id]
        return task.node_id if task.node_id in allowed else allowed[0]
    info, group = nodes.get(task.node_id), next(iter(affinity.groups), dict[str, Demand]())
    is_good = info is not None and colocation.can_run(info, task, affinity.demand, group)
    return task.node_id if is_good and task.node_id != affinity.avoided_node_id else ""


def choose_node(
    view: View, nodes: NodeSet, task: api.Task, affinity: VolumeAffinity, now_ns: int
) -> str | None:
    """Return the best node that the task's data allows and that can accept the task, or None."""
    tiers = colocation.list_tiers(view, task, affinity.demand, affinity.groups, now_ns)
    chosen = (_choose_in_tier(view, nodes, task, affinity, tier, now_ns) for tier in tiers)
    return next(filter(None, chosen), None)


def _choose_in_tier(
    view: View, nodes: NodeSet, task: api.Task, affinity: VolumeAffinity, tier: Tier, now_ns: int
) -> str | None:
    key = (task.service_id, task.revision)
    preferred = affinity.preferred_node_ids
    walk = nodes.walk(tier.demand, task.service_name, task.slot)
    anywhere = chain(
        filter(None, map(nodes.get, sorted(preferred))),
        (info for info in walk if info.node.id not in preferred),
    )
    sample = (
        info
        for info in filter(None, map(nodes.get, affinity.select_nodes(anywhere)))
        if tier.includes(info) and rejection_on(view, nodes, task, affinity, info.node.id) is None
    )
    if not affinity.required:
        sample = take_sample(sample, max(nodes.sample_size, NODES_PER_TASK), key, now_ns)

    def rank(info: NodeInfo) -> tuple[bool | int, ...]:
        node_id = info.node.id
        is_elsewhere = (
            node_id not in preferred if preferred else node_id == affinity.avoided_node_id
        )
        load = (info.tasks_of.get(task.service_id, 0), info.total, info.number)
        return info.is_failing(key, now_ns), is_elsewhere, info.is_avoided, *load

    best = min(sample, key=rank, default=None)
    return best.node.id if best is not None else None


def rejection_on(
    view: View, nodes: NodeSet, task: api.Task, affinity: VolumeAffinity | None, node_id: str
) -> Reason | None:
    """Return why the node rejects the task, including writers that must stop first."""
    info = nodes.get(node_id)
    if info is None:
        return Reason.NOT_AVAILABLE
    demand = nodes.demand(view, task.service_id, task.revision)
    datasets = _list_datasets(view, affinity, node_id) if affinity is not None else []
    if any(generations.find_lock(view, row) for row in datasets):
        return Reason.TRANSFER
    is_ready = info.node.status.state == api.NODE_STATE_READY
    if task.slot and is_ready and generations.may_return(view, datasets, info.node):
        info = replace(info, available=True)
    if (reason := first_rejection(info, task.service_id, demand)) is not None:
        return reason
    is_doubted = any(row.forks or not generations.is_confirmed(view, row) for row in datasets)
    if is_doubted or (affinity is not None and affinity.obstacle):
        return Reason.DATA_IN_DOUBT
    names = {
        *demand.folders,
        *(need.name for need, _ in (affinity.location.found if affinity else ())),
    }
    return Reason.STILL_STOPPING if find_stopping_writer(view, task, node_id, names) else None


def _list_datasets(view: View, affinity: VolumeAffinity, node_id: str) -> list[api.Dataset]:
    """Return the existing datasets that the task would use or join on the node."""
    location = affinity.location
    common = [need for need in location.new if not need.is_private]
    homes = find_homes(view, location, common) if common else ()
    return [
        *location.datasets_on(node_id),
        *(row for row in homes if row.node_id in (node_id, "")),
        *(row for need in location.optional for row in rows.with_volume(view, need.name, node_id)),
    ]
