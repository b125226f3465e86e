"""Scripts that lead a simulated stack with snapshots into rare situations, such as power cuts."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import partial

from simulator.faults.failovers import repair_all
from simulator.invariants import CheckedCluster
from simulator.invariants.convergence import why_not_converged
from simulator.invariants.previews import PREVIEW, STACK
from simulator.invariants.snapshot_retention import FOLLOW
from simulator.invariants.snapshots import UNTOUCHED
from simulator.scenario import Scenario
from simulator.trace import Trace
from simulator.violation import Violation
from simulator.workloads.goal_steps import wait_for
from simulator.workloads.snapshot_requests import build_clone, build_rollback
from simulator.workloads.snapshots import AppUser, PreviewUser
from simulator.workloads.volumes import build_transfers
from simulator.world.control import Done, Steps
from simulator.world.loop import spawn
from simulator.world.remote_writes import write_remotely
from simulator.world.volumes import POOL_BYTES
from swarm import api
from swarm.model.transfers import has_ended
from tests.support.simulation.planted_bugs import CONVERGES

_SCRIPT_S = 300.0
_CONVERGES_WITHIN_S = 40.0
# A node is back before the managers miss it, or only after they have marked it as down.
SHORT_CUT_S, LONG_CUT_S = 1.0, 12.0
VICTIMS = ("node", "standby", "leader", "all")


class Shop:
    """A stack whose data has a standby. The rows are read from the committed log."""

    def __init__(self, cluster: CheckedCluster) -> None:
        self.cluster = cluster
        self.user = AppUser(cluster, STACK)
        self.transfer = api.Transfer()
        self.release = api.Release()
        cluster.invariants.watchers.append(self._note_changes)

    def _note_changes(self, changes) -> None:
        for row in (change.new for change in changes):
            if isinstance(row, api.Transfer):
                self.transfer = row
            elif isinstance(row, api.Release) and row.stack == STACK:
                self.release = max(row, self.release, key=lambda one: one.number)

    @property
    def dataset(self) -> api.Dataset:
        rows = self.cluster.invariants.mirror.datasets.values()
        return next(row for row in rows if row.owner.name == STACK)

    @property
    def node(self):
        return self.cluster.machine_of(self.dataset.node_id)

    @property
    def standby(self):
        return self.cluster.machine_of(self.dataset.standby_node_id)

    def has_snapshot(self, machine) -> bool:
        return self.dataset.release_snapshot.id in machine.containers.store.snapshots

    def is_snapshot_in(self, state: int) -> bool:
        snapshot = self.dataset.release_snapshot
        return (snapshot.release, snapshot.state) == (self.release.number, state)

    def find_folder(self, key: str):
        """Return a folder on the destination of the latest transfer, or None."""
        machine = self.cluster.machines.get(self.transfer.to_node_id)
        return machine and machine.containers.store.folders.get(key)

    def await_rest(self) -> Steps:
        deadline = self.cluster.loop.now + _CONVERGES_WITHIN_S
        yield 0.5
        while problem := why_not_converged(self.cluster):
            if self.cluster.loop.now > deadline:
                raise Violation(CONVERGES, problem)
            yield 0.5

    def deploy(self) -> Steps:
        assert isinstance((yield from self.user.deploy_release()), Done)
        yield from self.await_rest()

    def roll_back(self, to: int = 0) -> Steps:
        return self.user._write(build_rollback(self.cluster, STACK, to), "rolls back")

    def expect_rollback(self, to: int) -> Steps:
        outcome = yield from self.roll_back(to)
        assert isinstance(outcome, Done), outcome
        yield from self.await_rest()
        assert self.transfer.error == ""
        assert (self.release.with_data, self.release.rollback_to) == (True, to)


Script = Callable[[Shop], Steps]
# Maps an operation and each of its steps to the condition that holds once the step is reached.
STEPS: dict[str, dict[str, Callable[[Shop], object]]] = {
    "release": {
        "asked": lambda shop: shop.release.number == 2,
        "subvolume": lambda shop: shop.node.agent.snapshots.unrecorded_ids,
        "record": lambda shop: shop.has_snapshot(shop.node),
        "committed": lambda shop: shop.is_snapshot_in(api.SNAPSHOT_STATE_TAKEN),
        "sent": lambda shop: shop.has_snapshot(shop.standby),
    },
    "rollback": {
        "asked": lambda shop: shop.transfer.id,
        "cloning": lambda shop: shop.find_folder(shop.transfer.next_id),
        "cloned": lambda shop: shop.find_folder(shop.transfer.id),
        "stopping": lambda shop: shop.transfer.phase >= api.TRANSFER_PHASE_STOPPING,
        "committed": lambda shop: shop.release.with_data,
        "manifest": lambda shop: (one := shop.find_folder(shop.transfer.next_id)) and one.manifest,
        "subvolume": lambda shop: shop.node.agent.snapshots.unrecorded_ids,
    },
    "preview": {
        "asked": lambda shop: shop.transfer.id,
        "copied": lambda shop: shop.transfer.phase >= api.TRANSFER_PHASE_COPYING,
        "cloning": lambda shop: shop.find_folder(shop.transfer.next_id),
        "cloned": lambda shop: shop.find_folder(shop.transfer.id),
        "committed": lambda shop: has_ended(shop.transfer),
    },
}

# Only the data's node gets both durations, because its loss fails a snapshot or a transfer.
ALL_CUTS = [
    (operation, step, victim, off_s)
    for operation, steps in STEPS.items()
    for step in steps
    for victim, off_s in [*((one, SHORT_CUT_S) for one in VICTIMS), ("node", LONG_CUT_S)]
]
GATE_CUTS = [
    ("release", "subvolume", "node", SHORT_CUT_S),
    ("rollback", "stopping", "leader", SHORT_CUT_S),
    ("rollback", "committed", "all", SHORT_CUT_S),
    ("preview", "cloning", "standby", SHORT_CUT_S),
]


def _await_step(shop: Shop, operation: str, step: str) -> Steps:
    while not STEPS[operation][step](shop):
        yield 0.001


def _cut_at(shop: Shop, operation: str, step: str, victim: str, off_s: float) -> Steps:
    cluster = shop.cluster
    yield from _await_step(shop, operation, step)
    machines = {
        "node": [shop.node],
        "standby": [shop.standby],
        "leader": [cluster.leader().machine],
        "all": list(cluster.machines.values()),
    }
    for machine in machines[victim]:
        machine.power_off()
    yield off_s
    repair_all(cluster)
    yield from shop.await_rest()


def _cut_release(shop: Shop, cut: Steps) -> Steps:
    spawn(shop.cluster.loop, shop.user.deploy_release())
    yield from cut
    if not shop.is_snapshot_in(api.SNAPSHOT_STATE_FAILED):
        yield from shop.expect_rollback(1)


def _cut_rollback(shop: Shop, cut: Steps) -> Steps:
    yield from shop.deploy()
    generation_id = shop.dataset.generation.id
    spawn(shop.cluster.loop, shop.roll_back())
    yield from cut
    if shop.transfer.error:
        assert (shop.release.number, shop.dataset.generation.id) == (2, generation_id)
        yield from shop.expect_rollback(1)
    assert (shop.release.number, shop.release.with_data) == (3, True)
    if not shop.is_snapshot_in(api.SNAPSHOT_STATE_FAILED):
        yield from shop.expect_rollback(2)


def _cut_preview(shop: Shop, cut: Steps) -> Steps:
    user, generation_id = PreviewUser(shop.cluster), shop.dataset.generation.id
    spawn(shop.cluster.loop, user._write(build_clone(STACK, PREVIEW), "clones"))
    yield from cut
    assert (yield from user.create())
    assert shop.dataset.generation.id == generation_id


def cut_power(operation: str, step: str, victim: str, off_s: float) -> None:
    """Cut the power at one step. Afterwards, the operation must have worked or must work again."""
    script = {"release": _cut_release, "rollback": _cut_rollback, "preview": _cut_preview}
    cut = partial(_cut_at, operation=operation, step=step, victim=victim, off_s=off_s)
    run_on_shop(lambda shop: script[operation](shop, cut(shop)))


def roll_back_after_move(shop: Shop) -> Steps:
    """Move the data to a node that has never had it, and return to a snapshot there."""
    yield from shop.deploy()
    others = (m for m in shop.cluster.machines.values() if m not in (shop.node, shop.standby))
    third = next(machine for machine in others if machine.containers.store.has_pool)
    move = api.CreateTransferRequest(kind=api.TRANSFER_KIND_MOVE, name=STACK, to_node=third.name)
    yield from shop.user._write(build_transfers(shop.cluster, move), "moves")
    yield from shop.await_rest()
    assert shop.node is third
    yield from shop.expect_rollback(1)


def roll_back_after_failover(shop: Shop) -> Steps:
    """Lose the data's node for good, and return to the snapshot that the standby has got."""
    yield from shop.deploy()
    lost = shop.node
    lost.power_off()
    assert (yield from wait_for(shop.cluster, lambda _: shop.node is not lost, 90.0))
    assert (yield from wait_for(shop.cluster, shop.user.is_serving, 20.0))
    assert isinstance((yield from shop.roll_back(1)), Done)
    assert (yield from wait_for(shop.cluster, lambda _: shop.release.with_data, 20.0))
    lost.power_on()
    yield from shop.await_rest()


def fail_over_during_rollback(shop: Shop) -> Steps:
    """Lose the data's node for good while the stack is stopped. The standby must start it again."""
    yield from shop.deploy()
    spawn(shop.cluster.loop, shop.roll_back())
    yield from _await_step(shop, "rollback", "stopping")
    lost = shop.node
    lost.power_off()
    assert (yield from wait_for(shop.cluster, lambda _: shop.node is not lost, 90.0))
    assert (yield from wait_for(shop.cluster, shop.user.is_serving, 20.0))
    lost.power_on()
    yield from shop.await_rest()
    yield from shop.expect_rollback(1)


def lose_snapshot_unheard(shop: Shop) -> Steps:
    """Let a release's snapshot give way on a node that hasn't learned that the release has begun.

    The node must not take it again, because the release's tasks on other nodes have written.
    """
    node, store = shop.node, shop.node.containers.store
    shop.cluster.invariants.retention.filled_names.add(node.name)
    spawn(shop.cluster.loop, shop.user.deploy_release())
    yield from _await_step(shop, "release", "record")
    for stream in node.agent._streams.values():
        stream.to_agent = lambda _message: None
    yield from _await_step(shop, "release", "committed")
    node.agent.is_cut_from_managers = True
    yield 2.5
    # A fast writer takes the snapshots away before the pool is full.
    for store.unused_bytes in (POOL_BYTES, POOL_BYTES // 2):
        node.agent.snapshots.report_room()
    yield 4.0
    store.unused_bytes = POOL_BYTES
    node.agent.snapshots.report_room()
    repair_all(shop.cluster)
    yield from shop.await_rest()


# Maps a planted bug to its script and the invariant that it must violate.
SNAPSHOT_BUGS = {
    "snapshot-taken-twice": (lose_snapshot_unheard, UNTOUCHED),
    "move-leaves-snapshots": (roll_back_after_move, FOLLOW),
    "release-waits-forever": (Shop.deploy, CONVERGES),
    "standby-gets-no-snapshots": (Shop.deploy, CONVERGES),
}


def run_on_shop(script: Script) -> None:
    scenario = Scenario(0, workloads=frozenset({"networks"}), has_pools=True, fault_period_s=0.0)
    cluster = CheckedCluster(scenario, Trace())
    cluster.start_machines()
    cluster.loop.run_until(3.0)
    shop = Shop(cluster)
    spawn(cluster.loop, write_remotely(cluster))

    def run() -> Steps:
        yield from shop.deploy()
        yield from script(shop)

    with closing(run()) as steps:
        done = spawn(cluster.loop, steps).done
        while not done.is_set and cluster.loop.now < _SCRIPT_S:
            cluster.loop.run_until(cluster.loop.now + 1.0)
    assert done.is_set
