"""Planted bugs in leases, copies and failovers. Each breaks a rule in docs/design/failover.md."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from simulator.patching import Real, mutant, stub
from simulator.world.pools import Pool
from swarm import api
from swarm.manager.core.consensus.consensus import Consensus
from swarm.manager.core.datasets import standbys
from swarm.manager.core.dispatcher.liveness import Liveness
from swarm.manager.core.store import View
from swarm.manager.core.transfers import failovers
from swarm.model.failover import AUTO, WAIT_MIN_S, Policy
from swarm.model.messages import copy_with
from swarm.worker.core import effects, events
from swarm.worker.core.data.leases import Leases
from swarm.worker.core.data.steps import Steps
from swarm.worker.core.state_machine import POSITION, AgentCore

_Effects = list[effects.Effect]


@mutant(Steps.assign)
def takeover_without_wait(
    real: Real, self: Steps, steps: Iterable[api.VolumeStep], now: float, now_ns: int
) -> _Effects:
    return real(self, steps, now - WAIT_MIN_S, now_ns)


@mutant(Steps.assign)
def cancelled_failover_counts(
    real: Real, self: Steps, steps: Iterable[api.VolumeStep], now: float, now_ns: int
) -> _Effects:
    """Plant a bug in which the standby's wait for a cancelled failover counts for the next one."""
    for step in (step for step in steps if step.take_over.awaits_lease):
        now = vars(self).setdefault(step.take_over.label.generation_id, now)
    return real(self, steps, now, now_ns)


@mutant(Consensus.request_read)
def lease_after_stale_read(real: Real, self: Consensus, token: int) -> None:
    """Plant a bug in which a manager grants leases without asking a quorum."""
    if token < 0:
        self._reads._confirmed.append((0, [token]))
    else:
        real(self, token)


@mutant(AgentCore.handle)
def lease_counts_from_answer(
    real: Real, self: AgentCore, event: events.Event, now: float, now_ns: int
) -> _Effects:
    requests = self._leases._request_by_number
    if isinstance(event, events.LeasesGranted) and (key := event.leases.request_number) in requests:
        requests[key] = requests[key]._replace(asked_at=now)
    return real(self, event, now, now_ns)


@mutant(Leases.grant_leases)
def standby_keeps_granting(_real: Real, _self: Leases, _id: str, request: api.Leases) -> api.Leases:
    return copy_with(request)


@mutant(Leases._choose_standbys)
def former_standby_asked(real: Real, self: Leases) -> None:
    real(self)
    for key, standby in self._standby_by_generation.items():
        self._standby_by_generation[key] = vars(self).setdefault(key, standby)


@mutant(AgentCore._on_loaded)
def assignments_go_back(real: Real, self: AgentCore, loaded: events.Loaded, now: float) -> None:
    """Plant a bug in which a restarted agent takes the assignments of a manager that lags."""
    real(self, replace(loaded, rows=[row for row in loaded.rows if row.kind != POSITION]), now)


@mutant(AgentCore._permit_exit)
def exit_keeps_lease(_real: Real, self: AgentCore) -> None:
    self._out += [effects.RestartAnnounced()] * self._awaits_exit


@mutant(standbys.choose_policy)
def default_takes_over(real: Real, view: View, specs: Iterable[api.ServiceSpec]) -> Policy:
    is_unset = not (view.cluster() or api.Cluster()).spec.failover
    return Policy(AUTO) if is_unset else real(view, specs)


stub("slow-copies-keep-lease", failovers._find_copy_error, returns="")
stub("full-standby-stays", standbys.lacks_room, returns=False)
stub("wait-is-ignored", standbys.find_wait_ns, returns=0)
stub("lease-ends-with-dead-node", Liveness.was_alive_since, returns=True)

# The real sync and scrub are I/O, so these bugs are planted in the simulated pool.
stub("scrub-finds-nothing", Pool.scrub, returns=None)
stub("copy-counts-before-sync", Pool.sync_copy, returns=None)
