"""Checks that the cluster reaches its desired state after the faults have stopped."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from simulator.invariants import CheckedCluster, files, ingress
from simulator.invariants.conditions import without_clock
from simulator.invariants.failovers import find_standby_problem
from simulator.invariants.images import find_image_problem
from simulator.invariants.quarantine import quarantine_problem
from simulator.invariants.releases import MIGRATION
from simulator.invariants.rollbacks import release_problem
from simulator.invariants.routers import find_routing_problems
from simulator.invariants.tasks import status_problem
from simulator.invariants.terms import allows_access, lacks_resources, suits
from simulator.trace import short_id, state
from simulator.world.containers import JOB_IMAGE, Containers
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core.consensus.raft.storage import NO_LIMIT
from swarm.manager.core.store import Store, View
from swarm.model.services.containers import is_container
from swarm.model.services.modes import is_job, replicas_of
from swarm.model.services.schedules import is_of_current_run, is_run_active, is_scheduled
from swarm.model.services.tasks import has_failed, is_desired_running, is_terminal, slot_key
from swarm.model.services.updates import in_progress, is_paused
from swarm.model.stacks.project_files import COPY_FOLDER
from swarm.model.transfers import describe_transfer, has_ended

# The Raft log may grow to this multiple of the snapshot threshold, because some entries from before
# the last snapshot are kept for slow followers.
_LOG_SNAPSHOTS_MAX = 4
# A replica may keep a few tasks beyond the history limit, such as its last failed run.
_EXTRA_TASKS_MAX = 2


def why_not_converged(cluster: CheckedCluster) -> str | None:
    """Describe one way in which the cluster differs from its desired state, or return None."""
    leader = cluster.leader()
    if leader is None:
        return "there is no leader"
    problem = (
        _transfers_problem(cluster, leader.store)
        or cluster.invariants.transfers.find_problem(leader.store)
        or _managers_problem(cluster, leader)
        or _tasks_problem(cluster, leader.store)
        or find_standby_problem(cluster, leader.store)
        or cluster.invariants.retention.find_problem()
        or find_image_problem(cluster, leader.store)
        or release_problem(leader.store, leader.now_ns())
        or _leftovers_problem(cluster, leader.store)
    )
    for find_problem in cluster.checks_at_rest:
        problem = problem or find_problem(leader)
    if problem or not cluster.scenario.has_networks:
        return problem
    return next(find_routing_problems(cluster, leader.store), None)


def _managers_problem(cluster: CheckedCluster, leader: ManagerHost) -> str | None:
    applied = leader.live_core.consensus.applied_index
    store = leader.store
    for host in cluster.managers():
        if host.live_core.leader != leader.raft_id:
            return f"{host.name} takes {host.live_core.leader} for the leader"
        if host.live_core.consensus.applied_index != applied:
            return f"{host.name} has applied {host.live_core.consensus.applied_index} of {applied}"
        storage = host.live_core.consensus.storage
        kept = storage.entries(storage.first_index(), applied + 1, NO_LIMIT)
        size = sum(entry.ByteSize() for entry in kept)
        if size > _LOG_SNAPSHOTS_MAX * cluster.timing.snapshot_bytes:
            return f"{host.name} keeps {size} bytes of log"
    members = {m.node_id: m for m in store.current_members()}
    for node in store.nodes():
        if node.status.state != api.NODE_STATE_READY:
            return f"node {node.id} is not ready"
        if cluster.machine_of(node.id).agent.free_bytes is not None:
            return f"the disk of {node.id} is still full"
        if cluster.machine_of(node.id).roots != cluster.invariants.ca.trusted[:1]:
            return f"node {node.id} trusts an old root"
        if node.role != node.spec.role:
            return f"node {node.id} does not have the role it should have"
        described = without_clock(node.description)
        described.ClearField("data")  # See _transfers_problem.
        if described != cluster.machine_of(node.id).full_description():
            return f"node {node.id} is not described as it is"
        member, machine = members.get(node.id), cluster.machine_of(node.id)
        if (member is not None) != (node.role == api.NODE_ROLE_MANAGER):
            return f"node {node.id} is a manager or a member, not both"
        if member is not None and (member.learner or machine.manager is None):
            return f"member {node.id} does not take part yet"
        if member is None and machine.manager is not None:
            return f"{node.id} runs a manager that is no member"
    return None


def _tasks_problem(cluster: CheckedCluster, store: Store) -> str | None:
    for service in store.services():
        spec = store.spec(service.id, service.revision)
        assert spec is not None, "a current revision"
        if service.HasField("quarantine"):
            problem = quarantine_problem(cluster.scenario, service, store)
            if problem := problem or _about_to_end(service, store):
                return f"service {service.name} {problem}"
            continue
        if is_container(spec):
            continue  # Only its user knows which state it must reach.
        problem = _service_problem(service, spec, store)
        if problem := problem or cluster.loads.find_problem(service, spec):
            return problem
    for task in store.tasks():
        if (service := store.service(task.service_id)) is None:
            return f"task {short_id(task.id)} outlives its service"
        # Only the reconciler can end a removed node's task, and it leaves quarantined ones alone.
        is_frozen = service.HasField("quarantine") and store.node(task.node_id) is None
        if not (is_desired_running(task) or is_terminal(task) or is_frozen):
            return f"task {short_id(task.id)} is not stopped: {state(task.status.state)}"
    return _nodes_problem(store) or _machines_problem(cluster, store)


def _leftovers_problem(cluster: CheckedCluster, store: Store) -> str | None:
    """Describe history that the managers should have deleted, or return None."""
    released = {one.service_id for row in store.rows(api.Release) for one in row.services}
    for row in store.rows(api.ServiceRevision):
        if store.service(row.service_id) is None and row.service_id not in released:
            return f"revision {row.id} outlives its service"
    for service in store.services():
        tasks = store.tasks_of_service(service.id)
        counts = Counter(map(slot_key, tasks))
        # A failed start-first update leaves a second task that holds the container's files.
        counts.subtract({slot_key(task) for task in tasks if task.files_id})
        surplus = max(counts.values(), default=0) - cluster.scenario.task_history_limit
        if surplus > _EXTRA_TASKS_MAX and not service.HasField("quarantine"):
            return f"service {service.name} keeps {surplus} tasks too many"
    return None


def _about_to_end(service: api.Service, store: Store) -> str | None:
    """Return a message if one of the service's short-lived tasks has yet to exit, or else None."""
    for task in store.tasks_of_service(service.id):
        spec = store.spec(service.id, task.revision)
        is_short = spec is not None and spec.task.container.image == JOB_IMAGE
        is_started = task.node_id and task.desired_state == api.TASK_STATE_RUNNING
        # The scheduler leaves a quarantined service's tasks pending, even if they have a node.
        is_left = service.HasField("quarantine") and task.status.state < api.TASK_STATE_ASSIGNED
        if is_short and is_started and not (is_left or is_terminal(task)):
            return f"has a task that is about to end: {short_id(task.id)}"
    return None


def _service_problem(service: api.Service, spec: api.ServiceSpec, store: Store) -> str | None:
    if problem := _update_problem(service, spec):
        return f"service {service.name} {problem}"
    if service.held or (service.stable_revision and not is_paused(service)):
        return f"service {service.name} hasn't finished its update"
    if is_job(spec) or service.name == MIGRATION:
        problem = _job_problem(service, spec, store)
        return f"job {service.name} {problem}" if problem else None
    tasks = store.tasks_of_service(service.id)
    keeps_old = is_paused(service) or _start_first_failed(service, spec, tasks)
    if _should_expire(spec) and not (keeps_old and any(map(is_desired_running, tasks))):
        return f"service {service.name} is not gone by itself"
    running: dict[tuple[int, str], api.Task] = {}
    for task in filter(is_desired_running, tasks):
        name = f"task {short_id(task.id)} of {service.name}"
        if (
            task.status.state != api.TASK_STATE_RUNNING
            or task.desired_state != api.TASK_STATE_RUNNING
        ):
            return f"{name} is {state(task.desired_state)}<-{state(task.status.state)}"
        if task.revision != service.task_revision and not keeps_old:
            return f"{name} runs revision {task.revision}, not {service.task_revision}"
        node = store.node(task.node_id)
        if node is None or node.spec.availability != api.NODE_AVAILABILITY_ACTIVE:
            return f"{name} is on {task.node_id}, which is drained"
        if not suits(node, spec) and not keeps_old:
            return f"{name} is on {task.node_id}, against its constraints"
        slot = (task.slot, task.node_id if not task.slot else "")
        if slot in running:
            return f"{name} shares its slot"
        running[slot] = task
    is_global = spec.WhichOneof("mode") == "global_service"
    expected = len(_open_nodes(store)) if is_global else replicas_of(service, spec)
    if len(running) != expected:
        return f"service {service.name} has {len(running)} of {expected} tasks"
    return None


def _nodes_problem(store: Store) -> str | None:
    """Return a message if a node's tasks exceed its resources or its allowed host access.

    Return None if there is no such node. Quarantined services are ignored, because the reconciler
    never evicts their tasks.
    """
    left_alone = {row.id for row in store.services() if row.HasField("quarantine")}
    for node in store.nodes():
        tasks = [
            task
            for task in store.tasks_of_node(node.id)
            if not is_terminal(task) and task.service_id not in left_alone
        ]
        specs = list(filter(None, (store.spec(task.service_id, task.revision) for task in tasks)))
        if lacks_resources(node, tasks, specs):
            return f"node {node.id} has less than its tasks reserve"
        if not all(allows_access(node, spec) for spec in specs):
            return f"node {node.id} has a task whose host access it doesn't allow"
    return None


def _ports_problem(name: str, store: Store) -> str | None:
    """Report a task that counts as having a closed port, although all programs listen by now."""
    tasks = store.tasks_of_node(name)
    closed = (t for t in tasks if t.status.closed_ports.targets or t.status.awaits_ports)
    return next((f"task {short_id(task.id)} still has a closed port" for task in closed), None)


def _version_problem(containers: Containers, store: Store) -> str | None:
    """Report a volume that has the project's files of none of the tasks that run with it.

    A task copies its files when it is prepared, and a quarantine can keep it from starting.
    """
    frozen = (key for key in containers.unstarted_ids() if _is_frozen_before_start(store, key))
    images_by_volume: dict[tuple[str, str], set[str]] = {}
    for container in map(containers.by_task.__getitem__, (*containers.running_ids(), *frozen)):
        for mount in container.run.container.mounts:
            if mount.type == api.MOUNT_TYPE_IMAGE:
                volume = container.mounts[mount.target.removeprefix(COPY_FOLDER)].volume
                images_by_volume.setdefault((volume.name, volume.files_image), set()).add(
                    mount.source
                )
    stale = (name for (name, found), wanted in images_by_volume.items() if found not in wanted)
    return next((f"volume {name} has the files of no running task" for name in stale), None)


def _is_frozen_before_start(store: Store, task_id: str) -> bool:
    task = store.task(task_id) or api.Task()
    service = store.service(task.service_id) or api.Service()
    is_prepared = task.status.state == task.desired_state == api.TASK_STATE_READY
    return is_prepared and service.HasField("quarantine")


def _machines_problem(cluster: CheckedCluster, store: Store) -> str | None:
    """Report a machine whose containers or agent state don't match the store."""
    is_hostile = "hostile_worker" in cluster.scenario.faults
    for name, machine in cluster.machines.items():
        expected = sorted(
            t.id for t in store.tasks_of_node(name) if t.status.state == api.TASK_STATE_RUNNING
        )
        running = sorted(machine.containers.running_ids())
        if running != expected:
            return f"{name} runs {[*map(short_id, running)]}, not {[*map(short_id, expected)]}"
        assert machine.agent.core is not None, "it was started"
        if not machine.agent.connected:
            return f"the agent on {name} has no session"
        assigned = {task.id for task in store.tasks_of_node(name)}
        surplus = [t for t in machine.agent.core.tasks if t not in assigned]
        surplus += [t for t in machine.containers.by_task if t not in assigned]
        if surplus:
            return f"{name} holds {short_id(surplus[0])}, which is not assigned"
        problem = (
            files.holdings_problem(name, machine.agent.core, store)
            # A compromised worker forges task statuses, so the store may disagree with its agent.
            or (not is_hostile and status_problem(name, machine.agent.core, store))
            or (not is_hostile and _health_problem(machine.containers, store))
            or (not is_hostile and _ports_problem(name, store))
            or ingress.table_problem(cluster, name, store)
            or _version_problem(machine.containers, store)
        )
        if problem:
            return problem
    return None


def _job_problem(service: api.Service, spec: api.ServiceSpec, view: View) -> str | None:
    """Return the reason why the job is not finished, or None if it is."""
    tasks = list(view.tasks_of_service(service.id))
    if any(is_desired_running(task) for task in tasks):
        return "still has something to run"
    if service.run_skipped:
        return None  # A rollback repeats no job that has succeeded.
    if is_scheduled(service):
        return f"hasn't ended run {service.run.number}" if is_run_active(service) else None
    slots = {
        slot_key(task)
        for task in tasks
        if task.status.state == api.TASK_STATE_COMPLETE and is_of_current_run(service, task)
    }
    expected = spec.replicated_job.total_completions or spec.replicated.replicas
    complete = sum(
        slot.slot <= expected if slot.slot else slot.node_id in _open_nodes(view) for slot in slots
    )
    if spec.HasField("global_job"):
        expected = len(_open_nodes(view))
    if complete != expected:
        return f"is complete in {complete} of {expected} slots"
    return None


def _open_nodes(view: View) -> list[str]:
    """Return the IDs of the nodes whose availability is active."""
    return [n.id for n in view.nodes() if n.spec.availability == api.NODE_AVAILABILITY_ACTIVE]


def _should_expire(spec: api.ServiceSpec) -> bool:
    """Return True if the service should have removed itself by the end of the simulation."""
    return spec.HasField("remove_after_ns") and (
        spec.task.container.image == JOB_IMAGE or not spec.replicated.replicas
    )


def _start_first_failed(
    service: api.Service, spec: api.ServiceSpec, tasks: Iterable[api.Task]
) -> bool:
    """Return True if the service's newest task failed and won't be restarted.

    After a start-first update, this leaves the old task running.
    """
    newest = [*tasks][-1:]
    return spec.task.restart.condition == api.RESTART_CONDITION_NONE and any(
        task.revision == service.task_revision and has_failed(task) for task in newest
    )


def _update_problem(service: api.Service, spec: api.ServiceSpec) -> str | None:
    """Return a message if the service's update is unfinished or unexpectedly paused."""
    state, action = service.update.state, spec.update.failure_action
    if in_progress(service):
        return f"is still being updated: {service.update.message}"
    paused = state == api.UPDATE_STATE_PAUSED
    helpless = "can't be rolled back" in service.update.message
    if paused and action != api.UPDATE_FAILURE_ACTION_PAUSE and not helpless:
        return f"is paused, though it should not be: {service.update.message}"
    if (
        state == api.UPDATE_STATE_ROLLBACK_PAUSED
        and spec.rollback.failure_action == api.UPDATE_FAILURE_ACTION_CONTINUE
    ):
        return f"is paused while rolling back, though it should not be: {service.update.message}"
    return None


def _health_problem(containers: Containers, store: Store) -> str | None:
    """Report a running container whose advisory health differs from the stored one."""
    for task_id, container in containers.find_advisory().items():
        task, actual = store.task(task_id), container.health.status.value
        if task is not None and (stored := task.status.container.health) != actual:
            return f"task {short_id(task_id)} is {actual}, but the store has {stored!r}"
    return None


def _transfers_problem(cluster: CheckedCluster, view: View) -> str | None:
    """Describe a transfer that hasn't ended, or a disk that the managers don't know as it is."""
    for row in view.rows(api.Transfer):
        if not has_ended(row):
            return f"the {describe_transfer(row)} is in {api.TransferPhase.Name(row.phase)}"
    for name, machine in cluster.machines.items():
        folders = machine.containers.store.folders
        if machine.agent.steps.running or not all(one.is_complete for one in folders.values()):
            return f"{name} still has steps or unfinished generations"
        in_force = {row.generation.id: row for row in view.rows(api.Dataset) if row.node_id == name}
        report = (view.node(name) or api.Node()).description.data
        if report.incarnation != view.incarnation:
            return f"the managers lack the report of {name} about its data"
        reported = report.generations
        if known := {*in_force, *(row.generation.id for row in reported)} ^ folders.keys():
            return f"the managers and the disk of {name} disagree about generation {min(known)}"
        for key, row in in_force.items():
            if row.generation.incarnation != view.incarnation or row.forks:
                return f"the data of {row.owner.name} is still in doubt"
            if (folders[key].manifest or api.Dataset()).generation != row.generation:
                return f"{name} has an old manifest of {row.owner.name}"
            if row.generation.has_run and (old := _find_copied(cluster, row)):
                return f"{old} still has a generation that {row.owner.name} was moved from"
    return None


def _find_copied(cluster: CheckedCluster, dataset: api.Dataset) -> str:
    copied = set(dataset.generation.copied_ids)
    machines = cluster.machines.values()
    return next((one.name for one in machines if copied & one.containers.store.folders.keys()), "")
