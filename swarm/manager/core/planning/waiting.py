"""Report pending tasks together with the reason why each node rejects them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from swarm import api
from swarm.manager.core.scheduler.explain import advice_for, explain_for_task
from swarm.manager.core.scheduler.home import affinity_of
from swarm.manager.core.scheduler.nodes import NodeInfo, NodeSet
from swarm.manager.core.store import View

_SLOTS_MAX = 20


def count_nodes(view: View) -> NodeSet:
    """Build the scheduler's view of all nodes and reservations, without quarantined nodes."""
    nodes = NodeSet()
    for node in view.nodes():
        if node.HasField("quarantine"):
            nodes.exclude_node(node)
        else:
            nodes.put_node(node, view.tasks_of_node(node.id), view)
    return nodes


def waiting_groups(
    view: View, tasks: Sequence[api.Task], nodes: NodeSet | None = None
) -> list[api.WaitingTasks]:
    """Group pending tasks by service revision and required nodes, and explain each group."""
    if not tasks:
        return []
    counted = nodes or count_nodes(view)
    groups: dict[tuple[str, str, int, str, tuple[str, ...]], list[api.Task]] = {}
    for task in tasks:
        home = affinity_of(view, counted, task)
        places = tuple(home.node_ids) if home is not None else ()
        key = (task.service_name, task.service_id, task.revision, task.node_id, places)
        groups.setdefault(key, []).append(task)
    return [_waiting_group(view, groups[key], counted) for key in sorted(groups)]


def hostname_of(node: api.Node) -> str:
    return node.description.hostname or node.id


def _waiting_group(view: View, tasks: Sequence[api.Task], nodes: NodeSet) -> api.WaitingTasks:
    first = tasks[0]
    slots = sorted(task.slot for task in tasks)[:_SLOTS_MAX]
    return api.WaitingTasks(
        service_id=first.service_id,
        service_name=first.service_name,
        tasks=len(tasks),
        slots=slots,
        refusals=_node_rejections(view, first, nodes),
        advice=advice_for(view, nodes, first),
    )


def _node_rejections(view: View, task: api.Task, nodes: NodeSet) -> Iterable[api.NodeRefusal]:
    own = nodes.get(task.node_id)
    candidates: Iterable[NodeInfo] = nodes if own is None else (own,)
    for info in candidates:
        reason = explain_for_task(view, nodes, task, info)
        if reason is not None:
            yield api.NodeRefusal(
                node_id=info.node.id, hostname=hostname_of(info.node), reason=reason
            )
