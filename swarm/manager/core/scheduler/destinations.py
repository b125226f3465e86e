"""Choose the node that gets a dataset's next generation or its copies, and say why one can't."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import filterfalse

from swarm import api
from swarm.manager.core.datasets import rows, snapshots, standbys
from swarm.manager.core.datasets.generations import transfers_of
from swarm.manager.core.datasets.policy import data_folders, find_target_node, specs_of_owner
from swarm.manager.core.datasets.rows import Replica
from swarm.manager.core.scheduler.colocation import has_common_data
from swarm.manager.core.scheduler.demand import NO_DEMAND, Demand
from swarm.manager.core.scheduler.explain import explain_rejection
from swarm.manager.core.scheduler.nodes import Claim, NodeInfo, NodeSet
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_involved_node
from swarm.manager.core.store.objects import hostname_of
from swarm.model.docker.access import find_socket
from swarm.model.nodes.conditions import conditions_of
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.modes import is_per_node
from swarm.model.transfers import has_ended, name_sharing_labels
from swarm.model.volumes import describe_volume, is_folder, is_scratch_path

_REASONS_SHOWN = 3


def dataset_of(view: View, transfer: api.Transfer) -> api.Dataset:
    """Return the transfer's dataset, or an unplaced one if the transfer will create it."""
    stored = view.get(api.Dataset, transfer.dataset_id)
    return stored or api.Dataset(
        id=transfer.dataset_id, owner=transfer.owner, volumes=transfer.volumes
    )


def joins_dataset(spec: api.ServiceSpec) -> bool:
    """Return True if the service will need the node of its stack's dataset."""
    is_single = most_replicas(spec) <= 1 and not is_per_node(spec)
    return has_common_data(spec) or (is_single and bool(data_folders(spec)))


def describe_tie(spec: api.ServiceSpec) -> str:
    """Say why the service's data can't have a standby on any node, or return ""."""
    for path in filterfalse(is_scratch_path, data_folders(spec)):
        return (
            f"Service {spec.annotations.name} writes to the folder {path} of its node. Use a "
            f"volume, or add the labels {name_sharing_labels(spec, path)} if its files don't "
            "matter."
        )
    return ""


def describe_no_standby(view: View, demand_by_name: Mapping[str, Demand], node_id: str) -> str:
    """Say why no other node could be a standby even if all took tasks, or return ""."""
    lack = "Add a node."
    for node in (one for one in view.nodes() if one.id != node_id):
        reasons = (_why_never_runs(node, name, one) for name, one in demand_by_name.items())
        if not (lack := next(filter(None, reasons), "") or standbys.why_no_pool(node)):
            return ""
    return f"No other node can be a standby. {lack}"


def _why_never_runs(node: api.Node, service: str, demand: Demand) -> str:
    """Say why the node couldn't run the service even if it were empty, or return ""."""
    start = f"{hostname_of(node)} can't run {service}"
    for constraint in (one for one in demand.constraints if not one.matches(node)):
        return f"{start} until you change or remove the constraint {constraint}."
    if missing := demand.access_missing_on(node):
        return f"{start} until its swarmd has `--allow {missing}`."
    return "" if demand.runs_on_platform(node) else f"{start}, whose image is for another platform."


def wants_pool(view: View, nodes: NodeSet, dataset: api.Dataset) -> bool:
    """Return True if a standby or declared snapshots are worth the pool's slower writes."""
    return snapshots.asks_for_pool(view, dataset) or Destinations(view, nodes, dataset).wants_pool()


@dataclass(frozen=True)
class Destinations:
    """The nodes as places for a dataset and its replicas."""

    view: View
    nodes: NodeSet
    dataset: api.Dataset

    @cached_property
    def _replicas(self) -> Sequence[Replica]:
        return rows.list_lasting(self.view, self.dataset)

    def choose_node(self, hostname: str = "") -> str:
        """Return the id of the best other node that fits, or "". `hostname` is a preference."""
        others = self._sort_nodes(self._list_others(), hostname)
        return next((info.node.id for info in others if not self.why_unfit(info)), "")

    def choose_standby(self, excluded_ids: Container[str] = ()) -> str:
        """Return the id of the best node that can be the standby now, or ""."""
        if standbys.has_unknown_settings(self.view, self.dataset):
            return ""
        pooled = (info for info in self._list_others() if info.node.description.pool.is_supported)
        ids = [info.node.id for info in self._sort_nodes(pooled, "")]
        ids = [key for key in ids if key not in excluded_ids]
        # A standby that the quorum needs would allow no lease.
        ids.sort(key=lambda key: standbys.holds_quorum(self.view, key))
        return next((key for key in ids if not self.why_not_standby(key)), "")

    def is_allowed(self, node: api.Node) -> bool:
        """Return False if a constraint keeps a service, and so its data, away from the node."""
        services = (replica.service for replica in self._replicas if replica.slot)
        demands = (self.nodes.demand(self.view, one.id, one.task_revision) for one in services)
        return all(demand.allows_node(node) for demand in demands)

    def _sort_nodes(self, infos: Iterable[NodeInfo], hostname: str) -> list[NodeInfo]:
        view, dataset, replicas = self.view, self.dataset, self._replicas
        # A node can't be the target of its own backups.
        target_node_id = find_target_node(view, specs_of_owner(view, dataset))
        has_socket = any(find_socket(replica.spec) for replica in replicas)
        partner_ids = {self._next_node_of(row) for row in rows.find_linked(view, dataset)}

        def rank(info: NodeInfo) -> tuple[bool | int, ...]:
            node = info.node
            return (
                node.id not in partner_ids,
                node.id == target_node_id,
                has_socket and not info.is_manager,
                node.id != dataset.standby_node_id,
                dataset.generation.is_in_pool and not node.description.pool.is_supported,
                node.description.hostname != hostname,
                info.is_avoided,
                sum(info.tasks_of.get(replica.service.id, 0) for replica in replicas),
                len(standbys.on_standby(view, node.id)),
                info.total,
                info.number,
            )

        return sorted(infos, key=rank)

    def why_not_standby(self, node_id: str) -> str:
        """Return a sentence that says why the node couldn't take over now, or ""."""
        if (info := self.nodes.get(node_id)) is None:
            return f"Node {self.view.node_name(node_id)} was removed, or is in quarantine."
        faults = (one for one in conditions_of(info.node) if one.kind == api.CONDITION_KIND_POOL)
        fault = next((f"{hostname_of(info.node)} {one.message}." for one in faults), "")
        return standbys.why_no_pool(info.node) or fault or self.why_unfit(info)

    def wants_pool(self) -> bool:
        """Return True if another node could be the standby, as soon as it takes tasks."""
        return not standbys.why_no_standby(self.view, self.dataset) and not self.why_no_candidate()

    def why_no_candidate(self) -> str:
        """Say why no node could ever be the standby, or return "". Services to come count too."""
        ties = (describe_tie(self.view.current_spec(one.id)) for one in self._list_services())
        return f"{self.why_no_node_suits()} {next(filter(None, ties), '')}".strip()

    def why_no_node_suits(self) -> str:
        """Say why no node could be the standby even without the services' folders, or return ""."""
        view, services = self.view, self._list_services()
        demands = {one.name: self.nodes.demand(view, one.id, one.task_revision) for one in services}
        return describe_no_standby(view, demands, self.dataset.node_id)

    def _list_services(self) -> list[api.Service]:
        unplaced = standbys.list_unplaced(self.view, self.dataset)
        services = [replica.service for replica in self._replicas if replica.slot]
        return services + [one for one in unplaced if joins_dataset(self.view.current_spec(one.id))]

    def describe_lack(self) -> str:
        others = sorted(self._list_others(), key=lambda info: not info.available)
        reasons = [self.why_unfit(info) for info in others[:_REASONS_SHOWN]]
        return f"No other node can take the data. {' '.join(reasons) or 'Add a node.'}"

    def why_unfit(self, info: NodeInfo) -> str:
        """Return a sentence that says why the node can't take the data and its tasks, or ""."""
        name = hostname_of(info.node)
        if taken := next(self._list_taken(info.node.id), ""):
            return f"{name} has its own {describe_volume(taken)}."
        if reason := explain_rejection(info, "", NO_DEMAND):
            return f"{name} {reason}."
        claimed: list[str] = []
        try:
            for service, _, slot in self._replicas:
                demand = self.nodes.demand(self.view, service.id, service.task_revision)
                if slot and (reason := explain_rejection(info, service.id, demand)):
                    return f"{name} can't run {service.name}: it {reason}."
                claimed.append(f"{service.id}.{slot}")
                info.add_claim(claimed[-1], Claim(service.id, demand, active=True))
        finally:
            for key in claimed:
                info.drop_claim(key)
        return ""

    def _list_others(self) -> Iterator[NodeInfo]:
        return (info for info in self.nodes if info.node.id != self.dataset.node_id)

    def _next_node_of(self, dataset: api.Dataset) -> str:
        unended = (row for row in transfers_of(self.view, dataset.id) if not has_ended(row))
        return next((row.to_node_id for row in unended if row.to_node_id), dataset.node_id)

    def _list_taken(self, node_id: str) -> Iterator[str]:
        """Yield the volumes of which the node has or gets another replica's copy."""
        view, own_id = self.view, self.dataset.id
        names = {volume.name for volume in self.dataset.volumes if not is_folder(volume.name)}
        for name in sorted(names):
            yield from (name for row in rows.with_volume(view, name, node_id) if row.id != own_id)
        for row in view.find(api.Transfer, by_involved_node, node_id):
            if row.to_node_id == node_id and row.dataset_id != own_id:
                yield from (volume.name for volume in row.volumes if volume.name in names)
