"""Checks that the leader doesn't declare a node dead that it has just heard from."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from simulator.invariants.terms import is_down
from simulator.violation import Violation
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core import events as ev

# A heartbeat protects its node for longer than this, whatever the clocks' drift.
_SAFE_PERIODS = 4
_SILENT = "heartbeat failure"


class _Heartbeat(NamedTuple):
    session_id: str
    at: float
    # The leader's wall clock when the heartbeat arrived, and the period at that time.
    received_at_ns: int
    period_s: float


class LivenessInvariants:
    """Follows the heartbeats that other managers relay to a leader."""

    def __init__(self) -> None:
        self._heartbeat_by_term_and_node: dict[tuple[int, str], _Heartbeat] = {}

    def on_turn(
        self, host: ManagerHost, events: Sequence[ev.Event], effects: Sequence[fx.Effect]
    ) -> None:
        core, now = host.live_core, host.cluster.loop.now
        if not core.is_leader_ready:
            return
        term, latest = core.consensus.term, self._heartbeat_by_term_and_node
        scenario = host.cluster.scenario
        stretched_s = len(core.store.nodes()) // scenario.scale.nodes_per_heartbeat_s
        period_s = max(scenario.heartbeat_period_ns / 1e9, stretched_s)
        for batch in (event.batch for event in events if isinstance(event, ev.Relayed)):
            for beat in batch.nodes:
                at, now_ns = now - beat.age_ns / 1e9, host.machine.clock.unix_ns(now)
                latest[term, beat.node_id] = _Heartbeat(beat.session_id, at, now_ns, period_s)
            for end in batch.ended_sessions:
                if (
                    heard := latest.get((term, end.node_id))
                ) and heard.session_id == end.session_id:
                    del latest[term, end.node_id]
        for node in _list_silent_nodes(effects):
            heard = latest.get((term, node.id))
            if heard is None or is_down(core.store.node(node.id)):
                continue
            is_recent = now - heard.at < _SAFE_PERIODS * min(period_s, heard.period_s)
            if is_recent and heard.received_at_ns < node.status.changed_at_ns:
                raise Violation(
                    "a connected node isn't marked as down",
                    f"{host.name} heard from {node.id} {now - heard.at:.1f} s ago",
                )


def _list_silent_nodes(effects: Sequence[fx.Effect]) -> Iterator[api.Node]:
    """Yield the nodes that a leader's new log entries declare dead."""
    entries = (one for e in effects if isinstance(e, fx.Persist) for one in e.entries)
    for entry in entries:
        if entry.type != api.ENTRY_CONF_CHANGE and _SILENT.encode() in entry.data:
            for transaction in api.LogPayload.FromString(entry.data).transactions:
                nodes = (change.replace.node for change in transaction.changes)
                yield from (node for node in nodes if node.status.message == _SILENT)
