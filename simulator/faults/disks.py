"""Faults that make a manager's disk slow, hang, fill up, fail or lose data.

Only one manager at a time loses its log, and only if the others still have a quorum. That manager
must refuse to start under its old Raft ID. The operator then demotes it and may promote it again.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from simulator.violation import Violation
from simulator.workloads.client import Client
from simulator.world import control
from simulator.world.cluster import Cluster
from simulator.world.manager_host import ManagerHost
from swarm import api

_POLL_S = 0.3
# A leader whose disk hangs must step down within this many election timeouts.
_STALL_TIMEOUTS = 5


class DiskFaults:
    """Injects disk faults.

    `faults` maps each fault's name to its mean interval in seconds and the function that injects
    it.
    """

    def __init__(self, cluster: Cluster, rng: random.Random, operator: Client) -> None:
        self._cluster = cluster
        self._rng = rng
        self._operator = operator
        # True while managers are being added or removed. Destroying a Raft log is unsafe during
        # that time.
        self.members_change = False
        self.faults: dict[str, tuple[float, Callable[[], control.Steps]]] = {
            "slow_disk": (4.0, lambda: self._on_any_manager(self._slow_disk)),
            "hung_disk": (5.0, lambda: self._on_any_manager(self._hung_disk)),
            "leader_disk_stall": (5.0, self._leader_disk_stall),
            "deposed_leader": (5.0, self._depose_leader),
            "disk_full": (5.0, lambda: self._on_any_manager(self._disk_full)),
            "failed_write": (4.0, lambda: self._on_any_manager(self._failed_write)),
            "failed_sync": (4.0, lambda: self._on_any_manager(self._failed_sync)),
            "damaged_log": (6.0, lambda: self._lose_log(wipe=False)),
            "lost_disk": (6.0, lambda: self._lose_log(wipe=True)),
        }

    def repair_disks(self) -> None:
        """Restore every manager's disk to normal operation."""
        for machine in self._cluster.machines.values():
            if machine.manager is not None:
                disk = machine.manager.disk
                disk.slow = 1.0
                disk.clear_faults()
                disk.resume_syncs()

    def _on_any_manager(self, fault: Callable[[ManagerHost], control.Steps]) -> control.Steps:
        host = self._cluster.pick_manager(self._rng)
        return host is not None and (yield from fault(host))

    def _slow_disk(self, host: ManagerHost) -> control.Steps:
        host.disk.slow = self._rng.choice((10.0, 60.0, 200.0))
        yield self._rng.uniform(0.5, 4.0)
        host.disk.slow = 1.0

    def _hung_disk(self, host: ManagerHost) -> control.Steps:
        self._cluster.note(host.name, "disk hangs")
        host.disk.hung = True
        yield self._rng.uniform(0.3, 4.0)
        host.disk.resume_syncs()

    def _leader_disk_stall(self) -> control.Steps:
        """Hang the leader's disk and check that the leader steps down.

        Otherwise its heartbeats would keep the followers from electing a working leader.
        """
        cluster = self._cluster
        host = cluster.leader()
        if host is None or host.core is None:
            return False
        cluster.note(host.name, "leader's disk stalls")
        term, voters = host.core.consensus.term, len(host.core.consensus.conf_state.voters)
        host.disk.hung = True
        yield 0.1 * cluster.timing.election_ticks * _STALL_TIMEOUTS
        stuck = host.disk.is_syncing and host.running and host.live_core.consensus.term == term
        calm = cluster.scenario.faults == frozenset({"leader_disk_stall"})
        if calm and voters > 1 and stuck and host.leads:
            raise Violation("a leader whose disk stalls loses the leadership", host.name)
        host.disk.resume_syncs()
        return True

    def _depose_leader(self) -> control.Steps:
        """Cut off a leader whose disk hangs, so that its successor overwrites unsynced entries."""
        cluster, host = self._cluster, self._cluster.leader()
        if host is None:
            return False
        cluster.note(host.name, "leader is cut off, and its disk hangs")
        host.disk.hung = True
        for other in cluster.managers():
            cluster.network.cut_link(host.name, other.name)
        yield self._rng.uniform(0.2, 0.4) * cluster.timing.election_ticks
        cluster.network.heal_links()
        yield self._rng.uniform(0.0, 1.0)
        host.disk.resume_syncs()
        return True

    def _disk_full(self, host: ManagerHost) -> control.Steps:
        self._cluster.note(host.name, "disk is full")
        host.disk.system.full = True
        yield self._rng.uniform(0.5, 5.0)
        host.disk.system.full = False

    def _failed_write(self, host: ManagerHost) -> control.Steps:
        """Make one write fail halfway with ENOSPC."""
        host.disk.system.write_fails = True
        yield self._rng.uniform(0.5, 2.0)

    def _failed_sync(self, host: ManagerHost) -> control.Steps:
        """Make one sync fail with EIO and lose the unsynced data."""
        host.disk.system.sync_fails = True
        yield self._rng.uniform(0.5, 2.0)

    def _lose_log(self, *, wipe: bool) -> control.Steps:
        host = self._pick_expendable()
        if host is None:
            yield 0.5
            return False
        self.members_change = True
        host.crash()
        if wipe:
            host.disk.wipe()
        if wipe or host.disk.damage_log():
            self._cluster.note(host.name, "log is lost or damaged")
            host.log_is_damaged = True
            host.machine.start_manager()
            if host.running:
                raise Violation("a lost or damaged log is refused", f"{host.name} starts with it")
            yield from self._replace_manager(host)
        else:
            host.machine.start_manager()
        self.members_change = False
        return True

    def _pick_expendable(self) -> ManagerHost | None:
        """Pick a voter that the cluster can afford to lose, or return None.

        This requires at least three voters, all healthy, and no membership change in progress.
        """
        leader = self._cluster.leader()
        if leader is None or leader.core is None or self.members_change:
            return None
        store, conf = leader.store, leader.core.consensus.conf_state
        wanted = [n.id for n in store.nodes() if n.spec.role == api.NODE_ROLE_MANAGER]
        hosts = [h for h in self._cluster.managers() if h.responsive and h.raft_id in conf.voters]
        settled = all(node.role == node.spec.role for node in store.nodes())
        whole = len(hosts) == len(conf.voters) == len(wanted) == len(self._cluster.manager_names())
        if len(hosts) < 3 or not settled or not whole or conf.learners:
            return None
        return self._rng.choice(hosts)

    def _replace_manager(self, host: ManagerHost) -> control.Steps:
        machine = host.machine
        yield self._rng.uniform(0.1, 2.0)
        yield from self._change_role(machine.name, manager=False)
        while machine.manager is not None:
            yield _POLL_S
        if self._rng.random() < 0.7:
            yield from self._change_role(machine.name, manager=True)

    def _change_role(self, name: str, *, manager: bool) -> control.Steps:
        """Promote or demote a node, retrying until the request succeeds."""
        while True:
            outcome = yield from self._operator.change_role(name, manager=manager)
            if isinstance(outcome, control.Done):
                return
            yield _POLL_S
