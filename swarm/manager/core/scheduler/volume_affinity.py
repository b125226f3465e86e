"""Volume affinity: schedule a task on the node that holds its data.

For each volume that a task mounts, the first rule that finds a record decides:

1. The task's replica has written to the volume. Replicas are known by name, so this rule survives
   the removal of a service.
2. Another service's replica has written to the volume, or a user has adopted it.
3. A node reports the volume, but the managers didn't place it. The user must decide.
4. A global service has written to the volume.
5. Another service reads the volume now.

If a rule finds several nodes, the user must decide, unless running replicas keep these copies side
by side on purpose. If no rule applies, the task gets a new volume. It prefers a node with other
data of the same group, so that a service which mounts it all finds it together. Otherwise it
prefers a node that can run all services of the group (see colocation.py).

The user must also decide if a node disputes a record after a recovery (see volumes/marks.py).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, islice

from swarm import api
from swarm.manager.core.scheduler.colocation import Tier, find_colocated, list_tiers
from swarm.manager.core.scheduler.demand import Demand
from swarm.manager.core.scheduler.filters import Reason, first_rejection
from swarm.manager.core.scheduler.nodes import NODES_PER_TASK, NodeInfo, NodeSet
from swarm.manager.core.scheduler.sample import take_sample
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_abandonment
from swarm.manager.core.volumes import anonymous, locks, marks, records
from swarm.manager.core.volumes.policy import labelled_target, target_name_of
from swarm.manager.core.volumes.writers import find_stopping_writer
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.modes import is_per_node
from swarm.model.services.settings import MULTI_WRITER
from swarm.model.transfers import locked_node_ids
from swarm.model.volumes import describe_volume, is_folder

_Records = Sequence[api.VolumeRecord]


@dataclass(slots=True)
class VolumeAffinity:
    """The limits that a task's data puts on its placement."""

    # Maps a volume's name to the nodes that have it. The task may use any of these copies.
    node_ids_by_volume: dict[str, list[str]] = field(default_factory=dict[str, list[str]])
    # Maps a volume's name to the nodes between which the user must decide.
    undecided: dict[str, list[str]] = field(default_factory=dict[str, list[str]])
    # Maps a node's id to the name of abandoned data that the task would find there.
    abandoned_by_node: dict[str, str] = field(default_factory=dict[str, str])
    # On these nodes the task would share a volume with another replica, and it never did before.
    taken_node_ids: set[str] = field(default_factory=set[str])
    preferred_node_ids: set[str] = field(default_factory=set[str])
    # Maps the id of each service that must follow the task's new volumes to its demand.
    colocated: dict[str, Demand] = field(default_factory=dict[str, Demand])
    # The node of the service's backup target. A new volume there couldn't be backed up.
    avoided_node_id: str = ""
    # True if a transfer holds a volume of such a name on some node.
    has_transfer: bool = False
    # Says why the records can't be trusted after a recovery of the cluster.
    doubt: str = ""

    @property
    def restricts(self) -> bool:
        """True if the data keeps the task off some nodes, and isn't only a preference."""
        return bool(self.node_ids_by_volume or self.undecided or self.abandoned_by_node)

    def select_nodes(self, anywhere: Iterable[NodeInfo] = ()) -> Iterator[str]:
        """Yield the ids of the nodes that the data allows. There is none while it is undecided.

        A task that needs no existing volume may run on the nodes in `anywhere`.
        """
        node_ids = next(iter(self.node_ids_by_volume.values()), (i.node.id for i in anywhere))
        return (node_id for node_id in node_ids if not self.why_unfit_on(node_id))

    def why_unfit_on(self, node_id: str) -> str:
        """Return why the task's data keeps it off the node, or an empty string."""
        for name, node_ids in self.undecided.items():
            has = "has" if node_id in node_ids else "doesn't have"
            return f"{has} a {describe_volume(name)}, and you haven't chosen one"
        if self.doubt:
            return "may not have the newest data"
        if node_id in self.abandoned_by_node:
            return f"has the abandoned {describe_volume(self.abandoned_by_node[node_id])}"
        if node_id in self.taken_node_ids:
            return f"has another replica's volume, and {MULTI_WRITER.label} isn't true"
        for name, node_ids in self.node_ids_by_volume.items():
            if node_id not in node_ids:
                return f"doesn't have the task's {describe_volume(name)}"
        return ""


def affinity_of(view: View, nodes: NodeSet, task: api.Task) -> VolumeAffinity | None:
    """Return the limits that a task's data puts on its placement, or None if there are none.

    The result is always None for global services, whose tasks already have a fixed node.
    """
    if not task.slot:
        return None
    demand = nodes.demand(view, task.service_id, task.revision)
    search = _Search(view, nodes, task, demand, view.current_spec(task.service_id))
    shared = records.shared_sources(view, task.service_id)
    for source in (*demand.volumes, *demand.folders):
        if source not in shared:
            search.locate_source(source)
    search.locate_own(anonymous.mounted_by(view, task))
    affinity = search.affinity
    name = target_name_of(view, search.spec) if demand.volumes else labelled_target(search.spec)
    target = view.get_by_name(api.BackupTarget, name)
    if target is not None and len(nodes) > 1:
        affinity.avoided_node_id = target.node_id
    has_preference = any(
        (
            affinity.preferred_node_ids,
            affinity.colocated,
            affinity.avoided_node_id,
            demand.docker_socket,
        )
    )
    return affinity if affinity.restricts or has_preference or affinity.has_transfer else None


@dataclass(slots=True)
class _Search:
    """Applies the module's rules to the volumes of one task, and fills in `affinity`."""

    view: View
    nodes: NodeSet
    task: api.Task
    demand: Demand
    # The service's current spec, which has its number of replicas and its labels.
    spec: api.ServiceSpec
    affinity: VolumeAffinity = field(default_factory=VolumeAffinity)

    def locate_source(self, source: str) -> None:
        written = records.records_written_by(self.view, self.task.service_name, self.task.slot)
        if ".Node" in source:
            if not self.locate_own(self._select_per_node(source, written)):
                abandoned = self.view.find(api.VolumeRecord, by_abandonment, True)
                volumes = (row for row in abandoned if not is_folder(row.name))
                self._exclude_abandoned(self._select_per_node(source, volumes))
            return
        name = records.volume_name(self.view, self.task, source, api.Node())
        if name is None:
            return
        self.affinity.has_transfer |= any(map(locked_node_ids, locks.transfers_of(self.view, name)))
        own = [row for row in written if row.name == name]
        if self.locate_own(own):
            return
        rows = list(records.records_named(self.view, name))
        if not is_folder(name):
            self._exclude_abandoned(rows)
        if self._wants_own_copy:
            rows = self._without_siblings(rows, had_own=bool(own))
        self._locate_foreign(name, [row for row in rows if not row.abandoned])
        if name not in self.affinity.node_ids_by_volume and not self._is_further_copy(source):
            self._prefer_group(records.find_group(self.view, source))

    def _is_further_copy(self, source: str) -> bool:
        """Return True if the replica should spread, because another one has the first copy."""
        if not self._wants_own_copy:
            return False
        is_per_replica = "{{" in source
        return is_per_replica or any(map(self._ties_replicas, self._active_records(source)))

    def _prefer_group(self, group: Sequence[str]) -> None:
        colocated = find_colocated(self.view, self.nodes, self.task, group)
        rows = chain(
            *map(self._active_records, group[1:]),
            *(self._find_unnamed(*service) for service in colocated.items()),
        )
        self.affinity.preferred_node_ids.update(r.node_id for r in rows if self._ties_replicas(r))
        self.affinity.colocated |= colocated

    def _active_records(self, name: str) -> _Records:
        return [row for row in records.records_named(self.view, name) if not row.abandoned]

    def _find_unnamed(self, service_id: str, demand: Demand) -> _Records:
        """Return the folders and anonymous volumes of a service's first replica."""
        name = self.view.current_spec(service_id).annotations.name
        rows = (row for row in records.records_written_by(self.view, name, 1) if not row.abandoned)
        return [row for row in rows if row.service_id == service_id or row.name in demand.folders]

    def _ties_replicas(self, row: api.VolumeRecord) -> bool:
        """Return True if the volume has data, or if a replica reads it now."""
        return records.holds_data(row) or self._is_used_by_replica(row)

    def _is_used_by_replica(self, row: api.VolumeRecord) -> bool:
        return any(user.slot for user in records.users_of(self.view, row))

    def locate_own(self, rows: _Records) -> bool:
        """Apply rule 1 to records that the replica has written. Return True if one is in force."""
        self._exclude_abandoned(rows)
        active = [row for row in rows if not row.abandoned]
        for name in dict.fromkeys(row.name for row in active):
            self._require(name, [row for row in active if row.name == name], are_equal=False)
        return bool(active)

    def _select_per_node(self, source: str, rows: Iterable[api.VolumeRecord]) -> _Records:
        """Return the records of a volume whose name differs from node to node."""
        view, task = self.view, self.task
        return [
            row
            for row in rows
            if row.name == records.volume_name(view, task, source, records.node_of(view, row))
        ]

    def _exclude_abandoned(self, rows: _Records) -> None:
        for row in rows:
            if row.abandoned and (records.holds_data(row) or row.is_unclaimed):
                self.affinity.abandoned_by_node[row.node_id] = row.name

    def _locate_foreign(self, name: str, rows: _Records) -> None:
        """Apply rules 2 to 5 to a volume that the replica hasn't written to."""
        allowed = [
            row for row in rows if self.demand.meets_constraints(records.node_of(self.view, row))
        ]
        with_data = list(filter(records.holds_data, allowed))
        if is_folder(name):
            # Unrelated services may mount the same path. Another service's folder therefore
            # attracts only a service with one replica, such as a renamed database.
            with_data = with_data if self._replicas == 1 else []
        elif not with_data:
            with_data = list(filter(records.holds_data, rows))
        if with_data:
            has_room_for_all = self._wants_own_copy and len(with_data) <= self._replicas
            self._require(name, with_data, are_equal=has_room_for_all or self._are_used(with_data))
        elif is_folder(name):
            return
        elif reporters := self._find_unclaimed(name, rows):
            self.affinity.undecided[name] = reporters
        elif written := [row for row in allowed if row.writers]:
            self._require(name, written, are_equal=all(map(self._has_global_writer, written)))
        elif used := [row for row in allowed if self._is_used_by_others(row)]:
            self._require(name, used, are_equal=True)

    def _require(self, name: str, rows: _Records, *, are_equal: bool) -> None:
        for row in filter(marks.is_disputed, rows):
            self.affinity.undecided[name] = sorted({row.node_id, *row.disputed_by})
            self.affinity.doubt = marks.describe_dispute(self.view, row)
            return
        if (node := marks.find_awaited(self.view)) is not None:
            hostname = records.unique_name(self.view, node)
            self.affinity.doubt = f"{hostname} hasn't reported its volumes since the recovery"
        is_clear = are_equal or len(rows) == 1
        found = self.affinity.node_ids_by_volume if is_clear else self.affinity.undecided
        found[name] = sorted(row.node_id for row in rows)

    def _find_unclaimed(self, name: str, rows: _Records) -> list[str]:
        """Return the nodes for rule 3. If only one node may run the task, nobody has to choose."""
        if len(list(islice(self.nodes.walk(self.demand), 2))) < 2:
            return []
        reporters = records.find_unrecorded(self.view, name)
        reporters += [records.node_of(self.view, row) for row in rows if row.is_unclaimed]
        return sorted(node.id for node in reporters if self.demand.meets_constraints(node))

    @property
    def _replicas(self) -> int:
        return most_replicas(self.spec) or self.spec.replicated_job.max_concurrent

    @property
    def _wants_own_copy(self) -> bool:
        """True if the service's replicas spread over the nodes, and each gets its own volume."""
        shares = MULTI_WRITER.value_in(self.spec) or not self.spec.HasField("replicated")
        return self._replicas > 1 and (not shares or self.demand.max_replicas_per_node > 0)

    def _without_siblings(self, rows: _Records, *, had_own: bool) -> list[api.VolumeRecord]:
        """Leave out the copies that belong to the service's other replicas.

        If the only copy came from another service, all replicas share it.
        """
        name, limit = self.task.service_name, self.demand.max_replicas_per_node
        free: list[api.VolumeRecord] = []
        for row in rows:
            writers = {writer.service_name for writer in row.writers if writer.slot}
            if name in writers and (limit or len(writers) == 1 or len(rows) > 1):
                if had_own and not row.abandoned:
                    self.affinity.taken_node_ids.add(row.node_id)
            elif not self._is_at_limit(row.node_id):
                free.append(row)
        return free

    def _is_at_limit(self, node_id: str) -> bool:
        info, limit = self.nodes.get(node_id), self.demand.max_replicas_per_node
        return info is not None and 0 < limit <= info.tasks_of.get(self.task.service_id, 0)

    def _has_global_writer(self, row: api.VolumeRecord) -> bool:
        services = filter(None, (self.view.service_by_name(w.service_name) for w in row.writers))
        return any(is_per_node(self.view.current_spec(one.id)) for one in services)

    def _are_used(self, rows: _Records) -> bool:
        return len(rows) > 1 and all(map(self._is_used_by_replica, rows))

    def _is_used_by_others(self, row: api.VolumeRecord) -> bool:
        users = records.users_of(self.view, row)
        return any(user.service_id != self.task.service_id for user in users)


def choose_node(
    view: View, nodes: NodeSet, task: api.Task, affinity: VolumeAffinity, now_ns: int
) -> str | None:
    """Return the best node that the task's data allows and that can accept the task, or None."""
    demand = nodes.demand(view, task.service_id, task.revision)
    tiers = list_tiers(view, task, demand, affinity.colocated, now_ns)
    chosen = (_choose_in_tier(view, nodes, task, affinity, tier, now_ns) for tier in tiers)
    return next(filter(None, chosen), None)


def _choose_in_tier(
    view: View, nodes: NodeSet, task: api.Task, affinity: VolumeAffinity, tier: Tier, now_ns: int
) -> str | None:
    """Return the best node of the tier. The nodes with the group's data belong to every tier."""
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
        if rejection_on(view, nodes, task, info.node.id) is None
        and (info.node.id in preferred or tier.includes(info))
    )
    if not affinity.node_ids_by_volume:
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


def rejections_on(
    view: View, nodes: NodeSet, task: api.Task, node_ids: Iterable[str]
) -> dict[str, Reason]:
    """Return why each of these nodes currently rejects the task."""
    reasons = {node_id: rejection_on(view, nodes, task, node_id) for node_id in node_ids}
    return {node_id: reason for node_id, reason in reasons.items() if reason is not None}


def rejection_on(view: View, nodes: NodeSet, task: api.Task, node_id: str) -> Reason | None:
    """Return why the node rejects the task, including writers that must stop first."""
    info = nodes.get(node_id)
    if info is None:
        return Reason.NOT_AVAILABLE
    demand = nodes.demand(view, task.service_id, task.revision)
    names = _names(view, task, demand, info)
    if locks.find_lock(view, names, node_id) is not None:
        return Reason.TRANSFER
    is_ready = info.node.status.state == api.NODE_STATE_READY
    if task.slot and is_ready and locks.may_return(view, names, info.node):
        info = replace(info, available=True)
    reason = first_rejection(info, task.service_id, demand)
    if reason is None and find_stopping_writer(view, task, node_id, names):
        return Reason.STILL_STOPPING
    return reason


def _names(view: View, task: api.Task, demand: Demand, info: NodeInfo) -> Collection[str]:
    """Return the volumes and folders that the task would mount on the node."""
    named = (records.volume_name(view, task, source, info.node) for source in demand.volumes)
    unnamed = anonymous.mounted_by(view, task)
    return {*filter(None, named), *demand.folders, *(row.name for row in unnamed)}
