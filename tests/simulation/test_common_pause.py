"""A fault strikes a stack's backup at each stage, and a stack's restore in each phase.

The cluster's invariants check that no set is falsely whole, and that no restore is half done.
"""

from __future__ import annotations

import pytest

from simulator.invariants import CheckedCluster
from simulator.invariants.convergence import why_not_converged
from simulator.scenario import Scenario
from simulator.workloads.stack_backups import StackOwner
from simulator.world.loop import spawn
from simulator.world.machine import Machine
from swarm import api
from swarm.model.transfers import has_ended
from tests.support.simulation.scripts import seconds_until, start_cluster

STAGES = ("FIRST_PASS", "PAUSE", "RESUME", "UPLOAD")
PHASES = ("COPYING", "STOPPING", "INSTALLING")


def restart_agent(_cluster: CheckedCluster, machine: Machine) -> None:
    machine.agent.crash()
    machine.start_agent()


def cut_power(cluster: CheckedCluster, machine: Machine) -> None:
    machine.power_off()
    cluster.loop.after(7, machine.power_on)


def cut_off(cluster: CheckedCluster, machine: Machine) -> None:
    for other in cluster.machines.keys() - {machine.name}:
        cluster.network.cut_link(other, machine.name)
        cluster.network.cut_link(machine.name, other)
    cluster.loop.after(7, cluster.network.heal_links)


def replace_leader(cluster: CheckedCluster, _machine: Machine) -> None:
    leader = cluster.leader()
    leader.crash()
    cluster.loop.after(3, leader.start)


FAULTS = pytest.mark.parametrize("fault", [restart_agent, cut_power, cut_off, replace_leader])


class Blog:
    def __init__(self) -> None:
        self.cluster = start_cluster(Scenario(0, managers=3, workers=0, fault_period_s=0))
        self.owner = StackOwner(self.cluster)
        self.start(self.owner.set_up("manual"))
        self.wait_for_rest()

    def start(self, steps) -> None:
        running = spawn(self.cluster.loop, steps)
        seconds_until(self.cluster, lambda: running.done.is_set, 10)

    def wait_for_rest(self) -> None:
        while why_not_converged(self.cluster):
            assert self.cluster.loop.now < 100, why_not_converged(self.cluster)
            self.cluster.loop.run_until(self.cluster.loop.now + 0.5)

    def list_parts(self) -> list[api.Transfer]:
        """Return the parts of the newest set."""
        rows = list(self.cluster.leader().store.rows(api.Transfer))
        newest = max(rows, key=lambda row: row.meta.created_at_ns)
        return [row for row in rows if row.set_id == newest.set_id]

    def strike(self, fault, is_reached) -> None:
        """Cause the fault on the node of the first part that gets far enough."""
        seconds_until(self.cluster, lambda: any(map(is_reached, self.list_parts())), 10)
        part = next(filter(is_reached, self.list_parts()))
        assert not has_ended(part)
        fault(self.cluster, self.cluster.machines[part.node_id])
        self.cluster.loop.run_until(self.cluster.loop.now + 1)
        self.wait_for_rest()

    def back_up_whole(self) -> None:
        self.start(self.owner.back_up())
        self.wait_for_rest()
        assert self.cluster.repositories.is_whole(self.list_parts()[0].set_id)


@FAULTS
@pytest.mark.parametrize("stage", STAGES)
def test_backup_ends_and_the_next_is_whole(stage: str, fault) -> None:
    blog, number = Blog(), api.BackupStage.Value(f"BACKUP_STAGE_{stage}")
    blog.start(blog.owner.back_up())
    blog.strike(
        fault, lambda p: p.phase == api.TRANSFER_PHASE_COPYING and p.barrier.stage == number
    )
    assert len({p.node_id for p in blog.list_parts() if p.error}) <= 1, (
        "other nodes' parts are kept"
    )
    blog.back_up_whole()


@FAULTS
@pytest.mark.parametrize("phase", PHASES)
def test_restore_ends_alike_for_all_parts(phase: str, fault) -> None:
    blog, number = Blog(), api.TransferPhase.Value(f"TRANSFER_PHASE_{phase}")
    blog.back_up_whole()
    blog.start(blog.owner.restore())
    blog.strike(fault, lambda part: part.phase == number)
    assert len({bool(part.error) for part in blog.list_parts()}) == 1


def test_pause_stays_short_when_backups_follow_each_other() -> None:
    blog = Blog()

    def has_reached(stage: int) -> bool:
        return all(part.barrier.stage >= stage for part in blog.list_parts())

    for _ in range(8):
        blog.start(blog.owner.back_up())
        seconds_until(blog.cluster, lambda: has_reached(api.BACKUP_STAGE_PAUSE), 10)
        seconds_until(blog.cluster, lambda: has_reached(api.BACKUP_STAGE_RESUME), 0.5)
        seconds_until(blog.cluster, lambda: all(map(has_ended, blog.list_parts())), 20)
