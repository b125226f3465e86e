"""Faults that aim at a dataset's node and its standby, and last long enough for a failover.

They strike one at a time after the other faults, because an idle cluster is cheap to simulate.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import product

from simulator.invariants import CheckedCluster
from simulator.invariants.failovers import DEFAULT_LOSES_NOTHING, SHORT_OUTAGE
from simulator.scenario import SHORT_WAIT
from simulator.violation import Violation
from simulator.workloads.failovers import DATABASE, VOLUME, FailoverUser, find_dataset
from simulator.workloads.goal_steps import running_tasks, wait_for
from simulator.world import control
from simulator.world.loop import Wait, spawn
from simulator.world.machine import Machine
from swarm import api
from swarm.manager.core.datasets.standbys import holds_quorum, is_failing_over
from swarm.manager.core.events import Resign
from swarm.manager.core.scheduler.destinations import Destinations
from swarm.manager.core.scheduler.nodes import count_nodes
from swarm.manager.core.store import View, is_down
from swarm.manager.core.transfers.failovers import AGAINST_FAILOVER, find_obstacle
from swarm.model.failover import (
    AUTO,
    COPY_PERIOD_S,
    LEASE_S,
    TAKEOVER_WAIT_S,
    WAIT_DEFAULT_S,
    WAIT_MIN_S,
    parse_failover,
)
from swarm.worker.core import events

# This leaves time for an election, the node's timeout, and the standby's wait.
_FAILOVER_S = 85.0
# An outage lasts until the node has reached a manager. The fastest clock also shortens the wait.
_RETURN_S, _SHORTEST_WAIT_SHARE = 3.0, 0.9


class FailoverFaults:
    """One fault. If it ends early because the cluster can't take it, it has checked nothing."""

    def __init__(self, cluster: CheckedCluster, user: FailoverUser, dataset: api.Dataset) -> None:
        self._cluster, self._user, self._dataset = cluster, user, dataset
        self._rng = cluster.streams.of(f"failover faults/{cluster.new_number()}")
        self._node = cluster.machine_of(dataset.node_id)
        self._standby = cluster.machine_of(dataset.standby_node_id)
        self._is_disturbed = False
        # The names of the machines that a short outage has cut off.
        self._isolated: set[str] = set()
        self.faults: dict[str, Callable[[], control.Steps]] = {
            "data_node_lost": self._lose_node,
            "data_node_leaves": self._let_node_leave,
            "data_node_returns": self._let_node_return,
            "stale_manager": self._isolate_with_manager,
            "late_grants": self._delay_grants,
            "managers_lost": self._lose_managers,
            "standby_restart": self._restart_standby,
            "standby_changed": self._change_standby,
            "old_copy": self._let_copy_age,
            "copy_accepted": self._accept_copy,
            "damaged_copy": self._damage_copy,
            "full_standby": self._fill_standby,
            "short_outages": self._cause_short_outages,
            "long_outages": self._cause_long_outages,
            "swarmd_stopped": self._stop_daemons,
            "all_lose_power": self._cut_all_power,
        }

    def _cut_off(self, machine: Machine, others: Iterable[str] = ()) -> None:
        """Cut a machine off from these others, or from all."""
        self._cluster.note("fault", f"cuts off {machine.name}", *others)
        for name in set(others or self._cluster.machines) - {machine.name}:
            self._cluster.network.cut_link(machine.name, name)
            self._cluster.network.cut_link(name, machine.name)

    def _mute_side(self, side: set[str]) -> None:
        """Cut only the links from these machines to all others."""
        self._cluster.network.heal_links()
        for name, other in product(side, self._cluster.machines.keys() - side):
            self._cluster.network.cut_link(name, other)

    def _fail_node(self) -> None:
        node = self._node
        self._rng.choice([node.power_off, node.agent.crash, lambda: self._cut_off(node)])()

    def _wait_for(self, query: control.Query, timeout_s: float = _FAILOVER_S) -> control.Steps:
        return wait_for(self._cluster, query, timeout_s)

    def _has_moved(self, view: View) -> bool:
        return any(task.node_id != self._node.name for task in running_tasks(view, DATABASE))

    def _is_failing_over(self, view: View) -> bool:
        return is_failing_over(view, self._dataset)

    def _has_no_lease(self, view: View) -> bool:
        return not (find_dataset(view) or self._dataset).lease_id

    def _expect_failover(self) -> control.Steps:
        has_moved = yield from self._wait_for(self._has_moved)
        if not (has_moved or self._is_disturbed):
            raise Violation("data fails over if its node stays down", self._node.name)
        yield self._rng.uniform(0.0, 3.0)

    def _lose_node(self) -> control.Steps:
        """Fail the node, sometimes in the middle of a user's change."""
        self._is_disturbed = self._rng.random() < 0.4
        change = self._user.change_something() if self._is_disturbed else _do_nothing()
        changed = spawn(self._cluster.loop, change)
        yield self._rng.uniform(0.0, 3.0)
        self._fail_node()
        yield from self._expect_failover()
        repair_all(self._cluster)
        yield Wait(changed.done)

    def _let_node_leave(self) -> control.Steps:
        node, is_drained = self._node, self._rng.random() < 0.4
        # The node may delete this generation before its shutdown ends.
        old = node.containers.store.volumes_of(self._dataset.generation.id)[VOLUME]
        if is_drained:
            yield from self._user.set_availability(node.name, api.NODE_AVAILABILITY_DRAIN)
        else:
            yield from self._shut_down(node)
        if not (yield from self._wait_for(self._has_moved, TAKEOVER_WAIT_S)):
            raise Violation("a drain or a clean shutdown moves data to its standby", node.name)
        volumes = (v for m in self._cluster.machines.values() for v in m.containers.written_now())
        if not any(one.name == VOLUME and old.rows <= one.rows for one in volumes):
            raise Violation("a drain or a clean shutdown loses no write", node.name)
        if is_drained:
            yield from self._user.set_availability(node.name, api.NODE_AVAILABILITY_ACTIVE)

    def _let_node_return(self) -> control.Steps:
        """Bring the node back at about the time of the takeover, and then cut it off again."""
        self._fail_node()
        yield from self._wait_for(self._is_failing_over)
        yield WAIT_MIN_S / self._standby.clock.rate - self._rng.choice([0.3, 1.0, 3.0, 9.0])
        repair_all(self._cluster)
        yield self._rng.uniform(3.0, 12.0)
        if not (yield from self._wait_for(self._has_moved, 0.1)):
            self._cut_off(self._node)
            yield from self._wait_for(self._has_moved)

    def _isolate_with_manager(self) -> control.Steps:
        """Leave the node only a manager that still hears its leader, but gets no new entries."""
        cluster, standby = self._cluster, self._standby
        others = [name for name in cluster.manager_names() if name != standby.name]
        side = {self._node.name, self._node.name if self._node.manager else others[0]}
        self._mute_side(side)
        yield from self._wait_for(self._is_failing_over, 20.0)
        if standby.manager is None:
            # The standby's next agent finds only that manager too.
            yield 1.0
            standby.agent.crash()
            self._mute_side({*side, standby.name})
            standby.start_agent()
            yield 5.0
            self._mute_side(side)
        yield from self._wait_for(self._has_moved, 52.0)
        yield 1.0

    def _delay_grants(self) -> control.Steps:
        """Cut the node off from only the managers. Its standby's answers are often late."""
        self._cluster.network.grant_delay_s = self._rng.choice([0.0, 10.0, 20.0])
        yield self._cluster.network.grant_delay_s
        self._node.agent.is_cut_from_managers = True
        yield from self._expect_failover()

    def _lose_managers(self) -> control.Steps:
        for host in self._cluster.managers():
            host.crash()
        yield self._rng.uniform(0.0, 10.0)
        self._rng.choice([self._node, self._standby]).agent.crash()
        yield self._rng.uniform(0.0, 3.0)
        self._node.start_agent()
        self._standby.start_agent()
        yield 40.0

    def _restart_standby(self) -> control.Steps:
        self._fail_node()
        yield self._rng.choice([0.0, self._rng.uniform(0.0, 45.0)])
        self._rng.choice([self._standby.stop_tasks, self._standby.agent.crash])()
        yield self._rng.uniform(0.1, 8.0)
        self._standby.start_agent()
        yield from self._expect_failover()

    def _change_standby(self) -> control.Steps:
        """Replace a standby that doesn't learn of it, and then cut the node off from managers."""
        self._standby.agent.is_cut_from_managers = True
        yield from self._user.change_standby(self._dataset)
        yield self._rng.uniform(0.0, 8.0)
        self._node.agent.is_cut_from_managers = True
        yield from self._wait_for(self._has_moved, 62.0)
        yield 1.0

    def _let_copy_age(self) -> control.Steps:
        """Cut the node off from only its standby, and fail it later."""
        self._cut_off(self._node, [self._standby.name])
        yield self._rng.uniform(20.0, 130.0)
        self._fail_node()
        yield from self._wait_for(self._has_moved, 57.0)

    def _accept_copy(self) -> control.Steps:
        yield from self._user.set_default("")
        self._fail_node()
        yield from self._wait_for(lambda view: is_down(view.node(self._node.name)))
        self._is_disturbed = not isinstance((yield from self._user.move("")), control.Done)
        yield from self._expect_failover()
        yield from self._user.set_default(SHORT_WAIT)

    def _damage_copy(self) -> control.Steps:
        """Damage a block of the copy unnoticed. The node then leaves, or fails."""
        self._standby.containers.store.copies[self._dataset.id].has_bad_block = True
        yield self._rng.uniform(0.0, 12.0)
        if self._rng.random() < 0.5:
            yield from self._let_node_leave()
        else:
            self._fail_node()
            yield from self._wait_for(self._has_moved, 62.0)

    def _fill_standby(self) -> control.Steps:
        def is_best(view: View) -> bool:
            row = view.get(api.Dataset, self._dataset.id) or self._dataset
            places = Destinations(view, count_nodes(view), row)
            is_replaced = row.standby_node_id != self._standby.name
            return is_replaced or not places.choose_standby([self._standby.name])

        self._standby.agent.pool.is_full = True
        yield COPY_PERIOD_S
        if not (yield from self._wait_for(is_best, COPY_PERIOD_S)):
            raise Violation("a full standby is replaced if another node fits", self._standby.name)
        self._standby.agent.pool.is_full = False

    def _cause_short_outages(self) -> control.Steps:
        """Let each outage end before the declared wait does."""
        (setting,) = self._rng.choices([SHORT_WAIT, "70s", AUTO], (3, 6, 1))
        yield from self._user.set_default(setting)
        longest_s = parse_failover(setting).wait_s * _SHORTEST_WAIT_SHARE - _RETURN_S
        yield from self._cause_outages(longest_s, SHORT_OUTAGE)

    def _cause_long_outages(self) -> control.Steps:
        """Return to the default setting, and outlast the wait of `auto`."""
        yield from self._user.set_default("")
        # Sometimes the old setting's lease is left over, as after an upgrade.
        if self._rng.random() < 0.7 and not (yield from self._wait_for(self._has_no_lease)):
            raise Violation("by default, no lease can silence a task", self._node.name)
        yield from self._cause_outages(WAIT_DEFAULT_S + _FAILOVER_S, DEFAULT_LOSES_NOTHING)

    def _cause_outages(self, longest_s: float, invariant: str) -> control.Steps:
        """Take machines away in any order. Some outages overlap, and none may lose a write."""
        cluster, rng = self._cluster, self._rng
        others = [one for one in cluster.machines.values() if one is not self._node]
        machines = [self._node, *rng.sample(others, rng.randint(0, 3))]
        rng.shuffle(machines)
        cluster.invariants.failovers.broken_by_loss = invariant
        outages: list[Wait] = []
        for machine in machines:
            outage = self._take_away(machine, rng.choice([longest_s, rng.uniform(0.0, longest_s)]))
            outages.append(Wait(spawn(cluster.loop, outage).done))
            yield rng.choice([0.0, rng.uniform(0.0, longest_s)])
        yield from outages
        yield from self._wait_for(lambda view: not self._is_failing_over(view))
        yield from self._user.set_default(SHORT_WAIT)
        cluster.invariants.failovers.broken_by_loss = ""

    def _take_away(self, machine: Machine, seconds: float) -> control.Steps:
        """Crash a machine, cut it off, shut it down or stop its swarmd, and bring it back."""
        match self._rng.randrange(4):
            case 0:
                machine.power_off()
            case 1:
                self._isolated.add(machine.name)
                self._cut_off(machine)
            case 2:
                yield from self._shut_down(machine)
            case _:
                yield from self._stop_daemon(machine)
        yield seconds
        self._isolated.discard(machine.name)
        self._cluster.network.heal_links()
        for name in sorted(self._isolated):
            self._cut_off(self._cluster.machine_of(name))
        machine.power_on()

    def _shut_down(self, machine: Machine) -> control.Steps:
        machine.agent.shut_down()
        yield from self._await_agent(lambda: machine.agent.has_shut_down, _FAILOVER_S)
        machine.power_off()

    def _stop_daemon(self, machine: Machine) -> control.Steps:
        """Do what `systemctl stop swarmd` does."""
        agent = machine.agent
        agent.submit(events.AnnounceRestart())
        assert agent.core is not None, "the machine was healthy"
        yield from self._await_agent(lambda: agent.may_exit, agent.core.restart_timeout_s)
        agent.crash()
        if (manager := machine.manager) is not None and manager.responsive:
            manager.submit(Resign())
            yield 0.3
            manager.crash()

    def _await_agent(self, is_done: Callable[[], bool], timeout_s: float) -> control.Steps:
        """Unlike `_wait_for`, this needs no leader."""
        deadline = self._cluster.loop.now + timeout_s
        while not is_done() and self._cluster.loop.now < deadline:
            yield 0.1

    def _stop_daemons(self) -> control.Steps:
        """Stop swarmd on the node, or on its standby and then on all managers."""
        cluster, node = self._cluster, self._node
        first = self._rng.choice([node, self._standby])
        yield from self._stop_daemon(first)
        for host in cluster.managers() if first is not node else ():
            host.crash()
        yield LEASE_S + self._rng.uniform(5.0, 60.0)
        for key in node.containers.running_ids():
            if not all(node.router.list_sending(node.containers.by_task[key].run)):
                raise Violation("a stopped swarmd silences no task", f"it stopped on {first.name}")

    def _cut_all_power(self) -> control.Steps:
        """Cut the power of all machines. The others return in any order, but the node doesn't."""
        machines = list(self._cluster.machines.values())
        for machine in machines:
            machine.power_off()
        yield self._rng.choice([1.0, 200.0])
        for machine in self._rng.sample(machines, len(machines)):
            if machine is not self._node:
                machine.power_on()
                yield self._rng.uniform(0.0, 8.0)
        yield from self._expect_failover()


def strike_once(cluster: CheckedCluster, user: FailoverUser, name: str) -> control.Steps:
    """Inject one fault and repair it. Return False if the data has no failover to test."""
    yield from user.set_default(SHORT_WAIT)
    dataset = yield from wait_for(cluster, find_dataset, 0.1)
    if dataset and not dataset.generation.is_in_pool:
        has_pool = cluster.machine_of(dataset.node_id).containers.store.has_pool
        yield from user.move(dataset.node_id if has_pool else "")
    yield cluster.streams.of(f"strike/{cluster.new_number()}").uniform(0.0, 10.0)
    if not (dataset := (yield from wait_for(cluster, _find_protected, 15.0))):
        return False
    cluster.note("fault", name, "on", dataset.node_id, "with standby", dataset.standby_node_id)
    yield from FailoverFaults(cluster, user, dataset).faults[name]()
    repair_all(cluster)
    return True


def repair_all(cluster: CheckedCluster) -> None:
    cluster.note("fault", "all repaired")
    cluster.network.heal_links()
    cluster.network.grant_delay_s = 0.0
    for machine in cluster.machines.values():
        machine.agent.is_cut_from_managers = False
        machine.power_on()


def _find_protected(view: View) -> api.Dataset | None:
    dataset = find_dataset(view)
    if dataset is None or holds_quorum(view, dataset.node_id) or not running_tasks(view, DATABASE):
        return None
    return None if find_obstacle(view, count_nodes(view), dataset, AGAINST_FAILOVER) else dataset


def _do_nothing() -> control.Steps:
    yield 0.0
