"""Simulates losing the quorum and recovering with `init --force-new-cluster`.

All managers crash, and the operator picks the one with the most up-to-date log. Raft guarantees
that this log holds every acknowledged write, so all invariants still apply. The other managers
return one at a time, with their old logs or empty disks, and rejoin under new Raft IDs.

Recovery from an outdated manager is not simulated, because it can lose acknowledged writes.
"""

from __future__ import annotations

import random
import sys
from collections.abc import Sequence

from simulator.invariants import CheckedCluster
from simulator.world import control
from simulator.world.loop import spawn
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core.cluster import recovery
from swarm.manager.core.consensus.raft import MemoryStorage

_CONNECT_S = 0.5
_NOTHING = (0, 0)


def force_new_cluster(cluster: CheckedCluster, rng: random.Random) -> control.Steps:
    """Crash all managers and recover the cluster from one of them.

    Return False if recovery isn't possible.
    """
    hosts = [m.manager for m in cluster.machines.values() if m.manager is not None]
    voters = _agreed_voters(hosts)
    if len(voters) < 2:
        return False
    for host in hosts:
        host.crash()
        host.disk.clear_faults()  # An operator would repair the disks first.
    reaches = {host.name: host.disk.last_entry() for host in hosts}
    candidates = [host for host in hosts if host.raft_id in voters]
    survivor = max(candidates, key=lambda host: (reaches[host.name], host.name))
    if not survivor.machine.powered or reaches[survivor.name] == _NOTHING:
        yield rng.uniform(0.1, 1.0)
        for host in hosts:
            host.machine.start_manager()
        return False
    lost = [host for host in hosts if host is not survivor]
    for host in hosts:
        host.machine.manager = None  # This keeps other faults from restarting the manager.
    yield rng.uniform(0.1, 3.0)
    survivor.disk.clear_faults()
    _recreate_cluster(cluster, survivor)
    for host in lost:
        yield rng.uniform(0.0, 1.0)
        if host.name not in cluster.machines:
            continue  # Another fault took the machine for a worker, and has let it join again.
        if rng.random() < 0.5 or reaches[host.name] == _NOTHING or _forgets_voters(host):
            _reset_manager(host, "its disk is lost")
        else:
            yield from _comes_back(host)
    return True


def _agreed_voters(hosts: Sequence[ManagerHost]) -> frozenset[int]:
    """Return the voters if all running managers agree on them, or else an empty set.

    Without agreement, a returning manager could consider itself the only voter and elect itself.
    """
    views = {
        frozenset(host.core.consensus.conf_state.voters) for host in hosts if host.core is not None
    }
    there = {host.raft_id for host in hosts}
    return views.pop() & there if len(views) == 1 else frozenset()


def _forgets_voters(host: ManagerHost) -> bool:
    """Return True if the manager would restart with older voters, because its commit index lags.

    It could then be the only voter, and lead the old cluster next to the new one.
    """
    storage, _, hard_state = host.disk.open(check_mutation=False)
    unsure = (entry for entry in entries_of(storage) if entry.index > hard_state.commit)
    return any(entry.type == api.ENTRY_CONF_CHANGE for entry in unsure)


def _recreate_cluster(cluster: CheckedCluster, survivor: ManagerHost) -> None:
    """Turn the surviving manager into a one-manager cluster, and start it with a new Raft ID."""
    machine = survivor.machine
    raft_id = cluster.new_raft_id()
    cluster.note(machine.name, "force new cluster", f"as {raft_id}")
    storage, store, hard_state = survivor.disk.open(cluster.check_mutation)
    last = storage.last_index()
    entries = entries_of(storage)
    applied = recovery.apply_all(store, storage.initial_state()[1], entries)
    cluster.invariants.on_recovered(entries, applied, store)
    now_ns = machine.clock.unix_ns(cluster.loop.now)
    beginning = recovery.new_cluster(
        store,
        index=last,
        term=max(hard_state.term, storage.term(last)),
        member=machine.as_member(raft_id),
        node=machine.as_node(api.NODE_ROLE_MANAGER, now_ns),
        now_ns=now_ns,
    )
    survivor.disk.restart_log(beginning)
    cluster.invariants.on_new_cluster(beginning)
    spawn(cluster.loop, _keep_connecting(cluster))
    machine.role = api.NODE_ROLE_MANAGER
    machine.begin_manager(raft_id, survivor.disk)


def entries_of(storage: MemoryStorage) -> list[api.Entry]:
    """Return all log entries after the snapshot."""
    return storage.entries(storage.first_index(), storage.last_index() + 1, sys.maxsize)


def _comes_back(host: ManagerHost) -> control.Steps:
    """Restart a manager with its old log and wait until the new cluster makes it rejoin.

    If its log names no manager of the new cluster, nobody can tell it. The operator then resets it.
    """
    machine = host.machine
    machine.manager = host
    machine.start_manager()
    yield _CONNECT_S
    while machine.manager is host:
        if host.running and not _knows_a_manager(host):
            _reset_manager(host, "it knows no manager of the new cluster")
            return
        yield _CONNECT_S


def _reset_manager(host: ManagerHost, reason: str) -> None:
    """Erase the manager's disk and make its machine join the new cluster."""
    host.stop(reason)
    if host.machine.manager is host:  # A role change may have started a new manager already.
        host.machine.manager = None
    host.machine.reconcile_role()


def _knows_a_manager(host: ManagerHost) -> bool:
    machines = host.cluster.machines
    # A peer's machine may have been destroyed.
    peers = filter(None, map(machines.get, host.peers.values()))
    return any(machine.manager not in (None, host) for machine in peers)


def _keep_connecting(cluster: CheckedCluster) -> control.Steps:
    """Make leaderless managers keep contacting peers, so they learn if they were removed."""
    while True:
        yield _CONNECT_S
        for host in cluster.managers():
            if host.core is not None and not host.core.leader:
                host.introduce_itself()
