"""Tell a user when a deployment gives data a standby, or keeps it from failing over."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from swarm import api
from swarm.manager.core.datasets import rows, standbys
from swarm.manager.core.scheduler.colocation import has_common_data
from swarm.manager.core.scheduler.demand import Demand, demand_of
from swarm.manager.core.scheduler.destinations import describe_no_standby, joins_dataset
from swarm.manager.core.store import View
from swarm.manager.core.transfers.failovers import has_new_volume, list_service_obstacles
from swarm.model.failover import AUTO, COPY_PERIOD_S, OFF, describe_seconds
from swarm.model.services.containers import is_container
from swarm.model.stacks.stacks import stack_of

# Of two nodes, the quorum always needs one.
_NODES_FOR_FAILOVER = 3


def warn_of_failovers(view: View, revisions: Iterable[api.ServiceRevision]) -> Iterator[str]:
    """Yield at most one line for each stack, and for each service without a stack."""
    by_owner = defaultdict[str, list[api.ServiceRevision]](list)
    for row in (row for row in revisions if not is_container(row.spec)):
        by_owner[stack_of(row.spec.annotations.labels) or row.spec.annotations.name].append(row)
    for name, changed in by_owner.items():
        datasets = [row for row in rows.of_owner(view, name) if not row.owner.service]
        if paired := next((row for row in datasets if row.standby_node_id), None):
            old = {row.service_id: view.current_spec(row.service_id) for row in changed}
            new = [row.spec for row in changed if not _why_tied(view, paired, old[row.service_id])]
            if tie := _why_tied(view, paired, *new):
                yield f"The data of {name} no longer fails over. {tie}"
        elif not any(row.node_id for row in datasets):
            yield from _describe_first(view, name, [row.spec for row in changed])


def _why_tied(view: View, dataset: api.Dataset, *specs: api.ServiceSpec) -> str:
    """Say why these services would tie the dataset to its node, or return ""."""
    demands = _map_demands(specs)
    lack = describe_no_standby(view, demands, dataset.node_id) if demands else ""
    return _find_tie(view, dataset.owner.name, *specs) or lack


def _describe_first(view: View, name: str, specs: Sequence[api.ServiceSpec]) -> Iterator[str]:
    """Predict whether new data gets a standby. The scheduler hasn't chosen its node yet."""
    policy = standbys.choose_policy(view, specs)
    own = [spec for spec in specs if has_common_data(spec) and has_new_volume(view, spec)]
    demands = _map_demands(specs)
    nodes = view.nodes() if own and policy.mode != OFF else ()
    verdicts = {
        not (standbys.why_no_pool(node) or describe_no_standby(view, demands, node.id))
        for node in nodes
        if all(demand.allows_node(node) for demand in demands.values())
    }
    if True not in verdicts:
        return
    if tie := _find_tie(view, name, *specs):
        yield f"The data of {name} can't fail over. {tie}"
        return
    start = f"The data of {name} {'gets' if all(verdicts) else 'may get'} a standby"
    loss = f"loses about the last {COPY_PERIOD_S:g} s of writes"
    if policy.mode == AUTO and len(nodes) >= _NODES_FOR_FAILOVER:
        yield (
            f"{start}, which takes over if its node stays down for "
            f"{describe_seconds(policy.wait_ns)}. That {loss}."
        )
    else:
        yield (
            f"{start}. If its node dies, the data waits for it, or until you run `swarmctl volume "
            f"move {name}`. That {loss}."
        )


def _map_demands(specs: Sequence[api.ServiceSpec]) -> dict[str, Demand]:
    return {spec.annotations.name: demand_of(spec) for spec in specs if joins_dataset(spec)}


def _find_tie(view: View, name: str, *specs: api.ServiceSpec) -> str:
    """Say why one of the services couldn't follow the data of `name` to a standby, or return ""."""
    for spec in filter(joins_dataset, specs):
        for obstacle in list_service_obstacles(view, name, spec):
            return obstacle.text
    return ""
