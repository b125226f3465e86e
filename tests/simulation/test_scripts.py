"""Scripts that lead the simulated cluster into situations that seeds rarely reach."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from copy import deepcopy
from unittest.mock import patch

import pytest

from simulator.faults import hostile
from simulator.faults.agents import AgentFaults
from simulator.faults.new_cluster import force_new_cluster
from simulator.invariants import CheckedCluster
from simulator.invariants.convergence import why_not_converged
from simulator.invariants.features import CONVERTED_WHOLE
from simulator.invariants.routers import index_routers
from simulator.invariants.walk import walk_from_outside
from simulator.mutants import MUTANTS
from simulator.patching import patched
from simulator.scenario import FAULTS, WORKLOADS, Scenario
from simulator.trace import Trace
from simulator.violation import Violation
from simulator.workloads import notices, transfers
from simulator.workloads.client import Client
from simulator.workloads.standalone import ContainerUser
from simulator.workloads.users import Team
from simulator.world import volume_steps
from simulator.world.containers import BROKEN_IMAGE
from simulator.world.control import Change, Steps
from simulator.world.loop import Wait, spawn
from simulator.world.machine import ADDRESSES, Machine
from swarm import api
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.controlapi.services import service
from swarm.manager.core.store import snapshot
from swarm.model.cluster.features import FEATURE_LEVEL
from swarm.model.cluster.scale import Scale
from swarm.model.limits import NODE_DESCRIPTION_BYTES_MAX
from swarm.model.networks.networks import NONE
from swarm.model.networks.proxy import PROXY_NETWORK, PUBLIC_NETWORK
from swarm.model.services.containers import new_container_spec
from swarm.model.stacks.stacks import STACK_LABEL
from tests.support.simulation.planted_bugs import (
    BUGS,
    CONVERGES,
    OVERLAP,
    SAME_ANSWER,
    STARTED_ONCE,
)
from tests.support.simulation.snapshot_scripts import SNAPSHOT_BUGS
from tests.support.upgrades.old_labels import GENERATED, WHOLE_SITE

SECOND_NS = 1_000_000_000

Script = Callable[[CheckedCluster, Client], Steps]


def new_spec(replicas: int) -> api.ServiceSpec:
    return api.ServiceSpec(
        annotations={"name": "web"},
        task={"container": {"image": "image:0"}},
        replicated={"replicas": replicas},
        update={
            "parallelism": 0,
            "order": api.UPDATE_ORDER_START_FIRST,
            "failure_action": api.UPDATE_FAILURE_ACTION_CONTINUE,
        },
    )


def new_spec_on(machine: Machine) -> api.ServiceSpec:
    spec = new_spec(replicas=1)
    spec.task.placement.constraints.append(f"node.id=={machine.name}")
    return spec


def new_container(name: str) -> api.ServiceSpec:
    spec = new_container_spec()
    spec.annotations.name, spec.unstarted = name, True
    spec.task.container.image = "image:0"
    spec.task.restart.condition = api.RESTART_CONDITION_ANY
    spec.endpoint.ports.add(target_port=80, published_port=8000)
    return spec


def first_worker(cluster: CheckedCluster) -> Machine:
    return next(machine for machine in cluster.machines.values() if machine.manager is None)


def update(user: Client, change: Callable[[api.ServiceSpec], object]) -> Steps:
    """Change the spec of the only service, and return its ID."""
    ((service_id, version, spec),) = yield from user._list_services()
    spec = deepcopy(spec)
    change(spec)
    yield from user._replace_spec(service_id, version, spec)
    return service_id


def await_convergence(cluster: CheckedCluster) -> Steps:
    """Raise a Violation unless the cluster converges within eight seconds."""
    deadline = cluster.loop.now + 8.0
    while problem := why_not_converged(cluster):
        if cluster.loop.now > deadline:
            raise Violation(CONVERGES, problem)
        yield 0.25


def roll_back_while_tasks_wait(cluster: CheckedCluster, user: Client) -> Steps:
    """Roll back slowly, while failed tasks of a start-first update wait for their restart."""
    spec = new_spec(replicas=3)
    spec.task.restart.delay_ns = 3 * SECOND_NS
    broken = deepcopy(spec)
    broken.task.container.image = BROKEN_IMAGE
    for config in (spec.update, spec.rollback, broken.rollback):
        config.CopyFrom(api.UpdateConfig(parallelism=1, delay_ns=10 * SECOND_NS))
    yield from user.create_service(spec)
    yield 2.0
    service_id = yield from update(user, lambda new: new.CopyFrom(broken))
    yield 1.5
    # One replica now needs a new task, and the others must wait for their turn in the rollback.
    containers = next(m.containers for m in cluster.machines.values() if m.containers.running_ids())
    containers.end_container(containers.running_ids()[0], 1)
    yield 0.5
    yield from user._roll_back(service_id)
    # The invariant allows an overlap as long as one of the last two revisions is start-first.
    yield from update(user, lambda new: new.annotations.labels.update(a="b"))


def scale_a_paused_update(cluster: CheckedCluster, user: Client) -> Steps:
    """Add a replica after a broken image has paused the update."""
    spec = new_spec(replicas=3)
    spec.update.CopyFrom(
        api.UpdateConfig(parallelism=1, failure_action=api.UPDATE_FAILURE_ACTION_PAUSE)
    )
    yield from user.create_service(spec)
    yield 2.0
    yield from update(user, lambda new: setattr(new.task.container, "image", BROKEN_IMAGE))
    yield 4.0
    yield from update(user, lambda new: setattr(new.replicated, "replicas", 4))
    yield 2.0


def recover_after_a_promotion(cluster: CheckedCluster, user: Client) -> Steps:
    """Force a new cluster from a log that has membership changes after its snapshot."""
    yield from user.change_role(first_worker(cluster).name, manager=True)
    yield 2.0
    yield from force_new_cluster(cluster, cluster.streams.of("recovery"))


def start_task_while_disks_are_full(cluster: CheckedCluster, user: Client) -> Steps:
    """Make a new task wait for a write that fails. No restart or update rescues the task later."""
    agents = [machine.agent for machine in cluster.machines.values()]
    for agent in agents:
        agent.is_disk_full = True
    yield from user.create_service(new_spec(replicas=1))
    while not any(agent.task_ids for agent in agents):
        yield 0.001
    # The task waits for its router during the first write, so the retry must fail too.
    yield 2.5
    for agent in agents:
        agent.is_disk_full = False
    yield from await_convergence(cluster)


def forge_huge_description(cluster: CheckedCluster, user: Client) -> Steps:
    """Let a worker send one description that is too large for a log entry."""
    worker = first_worker(cluster)
    description = worker.full_description()
    count = 3 * NODE_DESCRIPTION_BYTES_MAX // 4_000
    description.engine.labels.update({str(number): "x" * 4_000 for number in range(count)})
    worker.agent.forge_message(api.AgentMessage(description=description))
    yield 1.0


def publish_port_on_two_addresses(cluster: CheckedCluster, user: Client) -> Steps:
    """Let two services publish the same port number, each on its own address."""
    for number, address in enumerate(ADDRESSES):
        spec = new_spec(replicas=1)
        spec.annotations.name = f"web-{number}"
        spec.endpoint.ports.add(target_port=80, published_port=8080, host_ip=address)
        yield from user.create_service(spec)
    yield 2.0
    yield from await_convergence(cluster)


def move_while_copies_fail(cluster: CheckedCluster, user: Client) -> Steps:
    """Move a database's volumes, although no copy can reach the other node."""
    yield from user.create_service(transfers.new_volume_spec("ledger", "ledger-data"))
    yield 2.0
    leader = cluster.leader()
    assert leader is not None
    [dataset] = leader.store.rows(api.Dataset)
    failure = volume_steps.StepFailed("connection reset")
    with patch.object(volume_steps.StepRunner, "_send", side_effect=failure):
        yield from transfers.TransferUser(cluster)._start(dataset, api.TRANSFER_KIND_MOVE)
        yield 5.0


def remove_service_while_cut_off(cluster: CheckedCluster, user: Client) -> Steps:
    """Let a worker miss a service's removal, and return after the managers have forgotten it."""
    spec = new_spec(replicas=0)
    spec.endpoint.ports.add(target_port=80)
    yield from user.create_service(spec)
    yield 1.0
    for name in cluster.manager_names():
        cluster.network.cut_link(name, first_worker(cluster).name)
    yield from user.remove_named("web")
    yield 1.0
    # Managers forget old deletions only when they apply another entry.
    yield from user.create_service(new_spec(replicas=0))
    cluster.network.heal_links()
    yield from await_convergence(cluster)


def kill_container_that_restarts(cluster: CheckedCluster, user: Client) -> Steps:
    """Send the stop signal to a container whose restart policy is "always"."""
    yield from user.create_service(new_container("app"))
    owner = ContainerUser(cluster)
    cluster.checks_at_rest.append(owner.find_problem)
    for verb in ("start", "SIGTERM"):
        yield from owner.send_request("app", verb, timeout_s=5.0)
        yield 4.0
    yield from await_convergence(cluster)


def repeat_refused_request(cluster: CheckedCluster, user: Client) -> Steps:
    """Ask for a name that is taken, and send the same request again when the name is free."""
    spec = new_spec(replicas=0)
    yield from user.create_service(spec)
    request = Change("twice", lambda view, ids, _: service.create(view, spec, ids, user.name))
    first = yield from user._caller.write(request)
    yield from user.remove_named("web")
    again = yield from user._caller.write(request)
    cluster.invariants.refusals.check_repeat("twice", first, again)


def lose_node_while_receiver_fails(cluster: CheckedCluster, user: Client) -> Steps:
    """Cause a problem that lasts, and lose the first notices about it."""
    receiver = notices.Receiver(cluster)
    spawn(cluster.loop, receiver.run())
    first_worker(cluster).power_off()
    with patch.object(receiver, "_receive", return_value="no answer") as receive:
        while not receive.called:
            yield 0.1
    yield 5.0
    if problem := receiver.find_fault(cluster.leader()):
        raise Violation(CONVERGES, problem)


def return_to_a_stranded_task(cluster: CheckedCluster, user: Client) -> Steps:
    """Take down the only node that suits a task, and bring it back with the task still running."""
    worker = first_worker(cluster)
    yield from user.create_service(new_spec_on(worker))
    yield 2.0
    yield from AgentFaults(cluster)._go_down(worker)
    worker.start_agent()
    yield from await_convergence(cluster)


def crash_agent_during_start(cluster: CheckedCluster, user: Client) -> Steps:
    """Crash an agent before it learns that a container has started, and return its machine."""
    worker = first_worker(cluster)
    yield from user.create_service(new_spec_on(worker))
    while not worker.containers.by_task:
        yield 0.001
    # The managers must not hear of the start, or they would remind the agent of it.
    for name in cluster.manager_names():
        cluster.network.cut_link(worker.name, name)
    yield Wait(worker.containers.next_start())
    worker.agent.crash()
    cluster.network.heal_links()
    return worker


def lose_container_after_its_start(cluster: CheckedCluster, user: Client) -> Steps:
    worker = yield from crash_agent_during_start(cluster, user)
    worker.containers.remove(*worker.containers.running_ids())
    worker.start_agent()


def end_container_after_its_start(cluster: CheckedCluster, user: Client) -> Steps:
    worker = yield from crash_agent_during_start(cluster, user)
    worker.containers.end_container(*worker.containers.running_ids(), 1)
    worker.start_agent()


def place_tasks_on_the_only_fitting_node(cluster: CheckedCluster, user: Client) -> Steps:
    """Add two replicas one by one, so that the scheduler starts to search at different nodes."""
    yield from user.create_service(new_spec_on(first_worker(cluster)))
    yield from await_convergence(cluster)
    yield from user.scale_named("web", 2)
    yield from await_convergence(cluster)


def fail_with_endless_restart_delay(cluster: CheckedCluster, user: Client) -> Steps:
    """Let a task fail whose restart delay is the largest that a message can hold."""
    spec = new_spec(replicas=1)
    spec.task.container.image = BROKEN_IMAGE
    spec.task.restart.delay_ns = 2**63 - 1
    yield from user.create_service(hostile.accepted(spec))


def start_two_containers_on_one_port(cluster: CheckedCluster, user: Client) -> Steps:
    owner = ContainerUser(cluster)
    cluster.checks_at_rest.append(owner.find_problem)
    for name in ("first", "second"):
        yield from user.create_service(new_container(name))
        yield from owner.send_request(name, "start", timeout_s=5.0)
        yield from await_convergence(cluster)


def run_task_on_internal_network(cluster: CheckedCluster, user: Client) -> Steps:
    network = api.NetworkSpec(annotations={"name": "back"}, internal=True)
    yield from user.write("creates", lambda view, ids, _: networks.create(view, network, ids, "me"))
    spec = new_spec(replicas=1)
    spec.task.networks.add(network_id="back")
    yield from user.create_service(spec)
    yield from await_convergence(cluster)


def reboot_without_quorum(cluster: CheckedCluster, user: Client) -> Steps:
    """Reboot a node that no manager answers. Its port must lead to another machine's task again."""
    worker = first_worker(cluster)
    host = worker.router.data_path.machine
    other = next(one for one in cluster.machines.values() if one.router.data_path.machine != host)
    spec = new_spec_on(other)
    spec.endpoint.ports.add(target_port=80, published_port=8080)
    yield from user.create_service(spec)
    yield 2.0
    for manager in cluster.managers():
        manager.crash()
    worker.power_off()
    worker.power_on()
    yield 5.0
    assert cluster.leader() is None
    (outcome,) = walk_from_outside(index_routers(cluster), worker.name, "tcp", 8080)
    assert outcome.node_id == other.name, outcome.fault
    assert not outcome.fault


def roll_back_to_host_access(cluster: CheckedCluster, user: Client) -> Steps:
    """Let a deployer roll back to a spec that only an administrator may write."""
    spec = new_spec(replicas=0)
    spec.annotations.name, spec.annotations.labels[STACK_LABEL] = "shop_web", "shop"
    spec.task.networks.add(network_id=NONE)
    spec.task.container.capability_add.append("SYS_ADMIN")
    yield from user.create_service(spec)
    key = yield from update(user, lambda new: new.task.container.ClearField("capability_add"))
    team = Team(cluster)
    deployer = yield from team._create_user(api.USER_ROLE_DEPLOYER, ["shop"], host_access=False)
    yield from team._write(
        deployer, "rolls back", lambda view, _, now_ns: service.rollback(view, key, 0, now_ns, "me")
    )


def install(machine: Machine, level: int) -> None:
    machine.agent.crash()
    machine.description = deepcopy(machine.description)
    machine.description.engine.feature_level = level
    machine.start_agent()


def upgrade_while_worker_is_down(cluster: CheckedCluster, _user: Client) -> Steps:
    """Upgrade one worker long after the other nodes, and then give it the old version again."""
    late = first_worker(cluster)
    late.agent.crash()
    for machine in cluster.machines.values():
        if machine is not late:
            install(machine, FEATURE_LEVEL)
    yield 8.0
    install(late, FEATURE_LEVEL)
    yield 3.0
    assert {host.store.cluster().feature_level for host in cluster.managers()} == {FEATURE_LEVEL}
    assert late.agent.connected
    install(late, FEATURE_LEVEL - 1)
    yield 3.0
    assert not late.agent.connected


def convert_while_leaders_crash(cluster: CheckedCluster, user: Client) -> Steps:
    """Cut the leader's power in the middle of a conversion, and then all managers' at its end."""
    for name in (PROXY_NETWORK, PUBLIC_NETWORK):
        row = api.NetworkSpec(annotations={"name": name}, internal=name == PROXY_NETWORK)
        yield from user.write(
            "creates", lambda v, ids, _, row=row: networks.create(v, row, ids, "")
        )
    for name in "abcd":
        spec = new_spec(replicas=1)
        spec.annotations.name = f"{name}_web"
        spec.task.networks.add(network_id=PUBLIC_NETWORK)
        for key, value in (GENERATED | WHOLE_SITE).items():
            own = value.replace("shop", name).replace("a.test", f"{name}.test")
            spec.annotations.labels[key.replace("shop", name)] = own
        yield from user.create_service(spec)
    yield from await_convergence(cluster)
    task_ids = {task.id for task in cluster.leader().store.tasks()}
    for machine in cluster.machines.values():
        install(machine, FEATURE_LEVEL)
    for count in (1, 4):
        while not (leader := cluster.leader()) or count_converted(leader.store) < count:
            yield 0.001
        assert leader.store.cluster().feature_level < FEATURE_LEVEL
        for host in [leader] if count == 1 else cluster.managers():
            host.crash()
            host.start()
    while not (leader := cluster.leader()) or leader.store.cluster().feature_level < FEATURE_LEVEL:
        yield 0.1
    assert count_converted(leader.store) == 4
    assert {task.id for task in leader.store.tasks()} == task_ids


def count_converted(store) -> int:
    return sum(bool(row.domain_names) for row in store.services())


SCRIPTS = [
    convert_while_leaders_crash,
    roll_back_while_tasks_wait,
    scale_a_paused_update,
    recover_after_a_promotion,
    start_task_while_disks_are_full,
    forge_huge_description,
    publish_port_on_two_addresses,
    move_while_copies_fail,
    upgrade_while_worker_is_down,
    remove_service_while_cut_off,
    kill_container_that_restarts,
    repeat_refused_request,
    lose_node_while_receiver_fails,
    return_to_a_stranded_task,
    lose_container_after_its_start,
    end_container_after_its_start,
    start_two_containers_on_one_port,
    run_task_on_internal_network,
    reboot_without_quorum,
    roll_back_to_host_access,
    fail_with_endless_restart_delay,
    place_tasks_on_the_only_fitting_node,
]
# Maps a planted bug to its script and the invariant that it must violate.
SCRIPTED_BUGS = {
    "conversion-drops-password": (convert_while_leaders_crash, CONVERTED_WHOLE),
    "start-after-rollback": (roll_back_while_tasks_wait, OVERLAP),
    "node-says-anything": (forge_huge_description, "an entry is small enough for every manager"),
    "refusal-tried-again": (repeat_refused_request, SAME_ANSWER),
    "start-not-saved": (lose_container_after_its_start, STARTED_ONCE),
    "rollback-unchecked": (roll_back_to_host_access, "a deployer gets no host access"),
    "times-overflow": (fail_with_endless_restart_delay, "decisions do not fail"),
}


def run_script(script: Script) -> None:
    # The workload "networks" gives each node a router.
    scenario = Scenario(seed=0, workloads=frozenset({"networks"}), task_history_limit=1)
    scenario.scale = Scale(deletions_kept_s=0.5, scored_nodes=1)
    if script in (upgrade_while_worker_is_down, convert_while_leaders_crash):
        scenario.feature_level = FEATURE_LEVEL - 1
    cluster = CheckedCluster(scenario, Trace())
    cluster.start_machines()
    cluster.loop.run_until(3.0)
    # A violation interrupts the script, whose patches must not reach the next test.
    with closing(script(cluster, Client(cluster, 0))) as steps:
        running = spawn(cluster.loop, steps)
        cluster.loop.run_until(20.0)
    assert running.done.is_set


@pytest.mark.parametrize("script", SCRIPTS)
def test_script_violates_nothing(script: Script, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot, "FEATURE_LEVEL_MIN", FEATURE_LEVEL - 1)  # for the upgrade
    run_script(script)


@pytest.mark.parametrize("name", SCRIPTED_BUGS)
def test_script_finds_its_planted_bug(name: str) -> None:
    script, invariant = SCRIPTED_BUGS[name]
    with patched(MUTANTS[name]), pytest.raises(Violation) as raised:
        run_script(script)
    assert raised.value.invariant == invariant, raised.value


def test_managers_learn_which_tasks_dont_listen() -> None:
    cluster = CheckedCluster(Scenario(seed=0, workloads=frozenset({"networks"})), Trace())
    cluster.behaviour.some_are_deaf = True
    cluster.start_machines()
    cluster.loop.run_until(3.0)
    spec = new_spec(replicas=15)
    spec.endpoint.ports.add(target_port=80, published_port=8000)
    spawn(cluster.loop, Client(cluster, 0).create_service(spec))
    cluster.loop.run_until(75.0)
    containers = (m.containers.by_task for m in cluster.machines.values())
    deaf = {key for by_task in containers for key, one in by_task.items() if one.is_deaf}
    tasks = cluster.leader().store.tasks()
    assert {task.id for task in tasks if task.status.closed_ports.targets} == deaf != set()


def test_new_key_at_reboot_would_cut_the_node_off(monkeypatch: pytest.MonkeyPatch) -> None:
    def change_key(machine: Machine) -> None:
        machine.router.data_path.wireguard_key = b"k" * 32
        power_on(machine)

    power_on = Machine.power_on
    monkeypatch.setattr(Machine, "power_on", change_key)
    with pytest.raises(AssertionError, match="lack each other's WireGuard keys"):
        run_script(reboot_without_quorum)


def test_every_planted_bug_has_a_recipe_or_a_script() -> None:
    assert sorted([*BUGS, *SCRIPTED_BUGS, *SNAPSHOT_BUGS]) == sorted(MUTANTS)
    assert {name for bug in BUGS.values() for name in bug.recipe} <= {*FAULTS, *WORKLOADS}
