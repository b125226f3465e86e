"""API views of stored objects, with computed fields added and secret fields removed."""

from swarm import api
from swarm.manager.api.calls.short_specs import is_small, shorten_spec
from swarm.manager.core.controlapi.cluster.drain_status import judge_drain
from swarm.manager.core.datasets.rows import list_ties, on_node
from swarm.manager.core.orchestrator.health.health_criteria import is_left_as_is, is_on_down_node
from swarm.manager.core.orchestrator.updates.depends_on import (
    describe_wait,
    runs_to_completion,
    waited_for,
)
from swarm.manager.core.state_machine import ManagerCore
from swarm.manager.core.store import Store, View, redacted
from swarm.manager.core.transfers.drains import find_unmoved, is_leaving, is_movable
from swarm.manager.manager import Manager
from swarm.model.limits import LISTED_LABELS_BYTES_MAX
from swarm.model.services.modes import desired_tasks, is_job
from swarm.model.services.schedules import is_idle, is_scheduled
from swarm.model.services.tasks import is_desired_running


def node_view(node: api.Node, manager: Manager) -> api.NodeView:
    member = _member_of(manager.store, node.id)
    movable = filter(is_movable, on_node(manager.store, node.id) if is_leaving(node) else ())
    return api.NodeView(
        node=node,
        manager=None if member is None else manager_view(member, manager),
        volumes_to_move=sorted(
            volume.name for row in find_unmoved(manager.store, node) for volume in row.volumes
        ),
        movable_volumes=sorted(volume.name for row in movable for volume in row.volumes),
        drain=judge_drain(manager.store, node),
    )


def manager_view(member: api.Member, manager: Manager) -> api.ManagerView:
    """Return a manager's status. Followers know only their own and the leader's reachability."""
    core, reachable = manager.core, manager.reachable_members()
    if reachable is None:
        known = member.raft_id in (core.raft_id, core.leader)
        reachability = api.REACHABILITY_REACHABLE if known else api.REACHABILITY_UNKNOWN
    elif member.raft_id in reachable:
        reachability = api.REACHABILITY_REACHABLE
    else:
        reachability = api.REACHABILITY_UNREACHABLE
    return api.ManagerView(
        leader=member.raft_id == core.leader,
        reachability=reachability,
        address=member.join_address,
        learner=member.learner,
    )


def service_view(service: api.Service, store: Store, *, short: bool = False) -> api.ServiceView:
    spec = store.spec(service.id, service.revision)
    count = store.task_count(service.id)
    answer = api.ServiceView(
        service=service,
        spec=shorten_spec(spec, LISTED_LABELS_BYTES_MAX) if short and spec else spec,
        running_tasks=count.running,
    )
    if service.previous_revision:
        previous = store.spec(service.id, service.previous_revision)
        if previous is not None and (not short or is_small(previous)):
            answer.previous_spec.CopyFrom(previous)
    row = store.revision_row(service.id, service.revision)
    answer.spec_created_at_ns = row.meta.created_at_ns if row is not None else 0
    if runs_to_completion(store, service):
        answer.completed_tasks = store.completed_slots(
            service.id, service.task_revision, service.run.number
        )
    answer.desired_tasks = desired_tasks(service, answer.spec, count.wanted)
    if is_scheduled(service) and is_idle(service):
        answer.desired_tasks = 0
    if service.run_skipped and is_job(answer.spec):
        answer.completed_tasks = answer.spec.replicated_job.total_completions
    answer.unmet_dependencies.extend(waited_for(store, service))
    answer.waits_for.extend(map(describe_wait, answer.unmet_dependencies))
    return answer


def task_view(
    task: api.Task, view: View, short_spec: api.ServiceSpec | None = None
) -> api.TaskView:
    answer = api.TaskView(
        task=task,
        spec=short_spec or view.spec(task.service_id, task.revision),
        node_down=is_on_down_node(view, task),
        left_as_is=is_left_as_is(view, task),
        is_stateful=bool(list_ties(view, task)),
    )
    service = view.service(task.service_id)
    if service is None or task.status.err:
        return answer
    if service.HasField("quarantine") and is_desired_running(task):
        answer.task.status.err = service.quarantine.reason
    elif not task.node_id and service.pending.revision == task.revision:
        # The reason why tasks are pending is stored once on the service, not on each task.
        answer.task.status.err = service.pending.message
    return answer


def cluster_view(cluster: api.Cluster, core: ManagerCore) -> api.ClusterView:
    leader = core.store.member(core.leader)
    return api.ClusterView(
        cluster=redacted(cluster),
        managers=len(core.store.manager_nodes()),
        nodes=core.store.nodes_total,
        leader_node_id=leader.node_id if leader is not None else "",
    )


def _member_of(view: View, node_id: str) -> api.Member | None:
    members = [m for m in view.current_members() if m.node_id == node_id]
    return members[-1] if members else None
