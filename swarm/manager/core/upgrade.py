"""Add overlay network support to a cluster created by an older version.

Older managers and agents can't handle networks, so the leader first waits for all nodes to be
upgraded. It then assigns each node a number, creates the ingress network and attaches each stack to
its default network. Finally, it increases the cluster's feature level.

Progress is derived from the store, so a new leader can resume the upgrade.
"""

from collections.abc import Sequence
from itertools import islice

from swarm import api
from swarm.manager.core.allocator.addresses import pick_node_number
from swarm.manager.core.allocator.revision import next_revision
from swarm.manager.core.allocator.subnets import default_ingress, pick_subnet
from swarm.manager.core.data_paths import why_no_networks
from swarm.manager.core.orchestrator.update_status import is_paused
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.store import Draft, Ids, View, is_down, precondition
from swarm.manager.core.store.snapshot import FEATURE_LEVEL
from swarm.model.messages import copy_with
from swarm.model.modes import is_job
from swarm.model.stacks import DEFAULT_NETWORK, STACK_LABEL, short_name, stack_of
from swarm.model.tasks import is_desired_running

_LEVEL_BEFORE_NETWORKS = 1
# Upgrade at most this many nodes or services at a time, to avoid blocking the event loop.
_ROWS_PER_PASS = 20

_Member = tuple[api.Service, api.ServiceSpec]


def is_upgrading(view: View) -> bool:
    """Return True if the cluster hasn't yet been upgraded to support overlay networks."""
    cluster = view.cluster()
    return cluster is not None and cluster.feature_level == _LEVEL_BEFORE_NETWORKS


def outdated_nodes(view: View) -> list[api.Node]:
    """Return the nodes that still run an older version, ignoring workers that are down.

    Upgraded nodes are recognized by the `data_path` field, which they always report.
    """
    managers = {member.node_id for member in view.members() if not member.removed}
    return [
        node
        for node in view.nodes()
        if not node.description.HasField("data_path") and (node.id in managers or not is_down(node))
    ]


class Upgrade:
    """Runs the cluster upgrade on the leader. Call `node_changed` for each node before use."""

    def __init__(self, ids: Ids, quarantine: Quarantine) -> None:
        self._ids = ids
        self._quarantine = quarantine
        self._unnumbered: dict[str, None] = {}
        self.has_work = False

    def node_changed(self, node_id: str, view: View) -> None:
        """Recheck whether the upgrade can proceed after a node was added, changed or removed."""
        if _needs_number(view.node(node_id)):
            self._unnumbered[node_id] = None
        self.has_work = bool(self._unnumbered) or is_upgrading(view)

    def write_step(self, draft: Draft) -> None:
        """Stage the store changes for the next step of the cluster upgrade, if it can proceed."""
        if not self.has_work:
            return
        cluster, upgrading = draft.cluster(), is_upgrading(draft)
        if cluster is None or (upgrading and outdated_nodes(draft.base)):
            self.has_work = False
        elif self._unnumbered:
            self._number_nodes(draft)
        elif not upgrading:
            self.has_work = False
        elif draft.ingress_network() is None:
            draft.create(default_ingress(cluster.id))
        elif not self._move_next_stack(draft):
            draft.replace(copy_with(cluster, feature_level=FEATURE_LEVEL))

    def _number_nodes(self, draft: Draft) -> None:
        for node_id in list(islice(self._unnumbered, _ROWS_PER_PASS)):
            del self._unnumbered[node_id]
            node = draft.node(node_id)
            if node and _needs_number(node) and (number := pick_node_number(draft, node_id)):
                draft.replace(copy_with(node, number=number))

    def _move_next_stack(self, draft: Draft) -> bool:
        """Attach the next stack's services to its default network.

        Return False if all are done. This triggers a rolling update, because tasks need an IP
        address to find each other by name.
        """
        if all(map(why_no_networks, draft.nodes())):
            return False
        for stack, members in _members_by_stack(draft).items():
            # A stack with one service doesn't need service discovery, so don't restart it.
            waiting = [m for m in members if len(members) > 1 and self._must_move(draft, *m)]
            for service, spec in waiting[:_ROWS_PER_PASS]:
                with self._quarantine.guard(api.TABLE_SERVICE, service.id):
                    network = draft.get_by_name(api.Network, f"{stack}_{DEFAULT_NETWORK}")
                    if network is None:
                        draft.create(self._build_network(draft, stack, members))
                        break
                    _move_service(draft, service, spec, network)
            if waiting:
                return True
        return False

    def _must_move(self, view: View, service: api.Service, spec: api.ServiceSpec) -> bool:
        if spec.task.networks or self._quarantine.contains(api.TABLE_SERVICE, service.id):
            return False
        if is_paused(service):
            return False  # Updating a paused service would roll out its failing spec further.
        # Skip jobs and finished services, such as database migrations. An update would rerun them.
        tasks = view.tasks_of_service(service.id)
        return not is_job(spec) and (not tasks or any(map(is_desired_running, tasks)))

    def _build_network(self, view: View, stack: str, members: Sequence[_Member]) -> api.Network:
        """Return a stack's default network, with room for all its services and tasks."""
        subnet = pick_subnet(view, (spec for _, spec in members))
        annotations = api.Annotations(
            name=f"{stack}_{DEFAULT_NETWORK}", labels={STACK_LABEL: stack}
        )
        spec = api.NetworkSpec(annotations=annotations)
        return api.Network(
            id=self._ids.new(), spec=spec, subnet=str(subnet), gateway=str(subnet[1])
        )


def _needs_number(node: api.Node | None) -> bool:
    return node is not None and not node.number and node.description.HasField("data_path")


def _members_by_stack(view: View) -> dict[str, list[_Member]]:
    members: dict[str, list[_Member]] = {}
    for service in view.services():
        spec = view.spec(service.id, service.revision)
        if spec is not None and (stack := stack_of(spec.annotations.labels)):
            members.setdefault(stack, []).append((service, spec))
    return members


def _move_service(
    draft: Draft, service: api.Service, spec: api.ServiceSpec, network: api.Network
) -> None:
    name = short_name(stack_of(spec.annotations.labels), service.name)
    spec = copy_with(spec)
    spec.task.networks.add(
        network_id=network.id,
        network_name=network.spec.annotations.name,
        aliases=dict.fromkeys([name, *spec.aliases]),
        implicit=True,
    )
    spec.ClearField("aliases")
    moved, revision = next_revision(draft, service, spec, "upgrade")
    # Disable rollback, because the previous spec would detach the service from the network.
    moved.previous_revision = 0
    with draft.group(("upgrade", service.id), [precondition(network)]):
        draft.replace(moved)
        draft.create(revision)
