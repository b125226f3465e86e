"""Counts the distinct Raft states that a simulation visits, as a measure of test coverage.

A state summarizes each running manager, for example its role and how far its log lags behind. To
keep the number of states small, lags are capped at 8 and the managers' identities are ignored.
"""

from __future__ import annotations

from simulator.world.manager_host import ManagerHost
from swarm.manager.core.consensus.raft import Role
from swarm.manager.core.state_machine import ManagerCore

_LAG_MAX = 8
_ROLES = {role: number for number, role in enumerate(Role)}

# One manager's Raft state: its role, term, last index, commit index, applied index and first index,
# and its numbers of voters and learners.
_RaftState = tuple[int, int, int, int, int, int, int, int]


class States:
    """Collects a deterministic 32-bit hash of each visited state in `seen`."""

    def __init__(self) -> None:
        self.seen: set[int] = set()
        self._states: dict[int, _RaftState] = {}

    def on_stop(self, host: ManagerHost) -> None:
        self._states.pop(host.raft_id, None)

    def on_turn(self, host: ManagerHost, core: ManagerCore) -> None:
        state = _raft_state(core)
        if self._states.get(host.raft_id) == state:
            return
        self._states[host.raft_id] = state
        states = self._states.values()
        _, terms, lasts, commits, *_ = zip(*states, strict=True)
        term, last, commit = max(terms), max(lasts), min(commits)
        self.seen.add(
            hash(tuple(sorted([_relative_state(one, term, last, commit) for one in states])))
            & 0xFFFFFFFF
        )


def _raft_state(core: ManagerCore) -> _RaftState:
    consensus = core.consensus
    raft, conf = consensus.node.raft, consensus.conf_state
    log = raft.log
    return (
        _ROLES[raft.role],
        raft.term,
        log.last_index(),
        log.committed,
        consensus.applied_index,
        log.first_index(),
        len(conf.voters),
        len(conf.learners),
    )


def _relative_state(state: _RaftState, term: int, last: int, commit: int) -> tuple[int, ...]:
    role, own_term, own_last, committed, applied, first, *config = state
    return (
        role,
        min(term - own_term, _LAG_MAX),
        min(last - own_last, _LAG_MAX),
        min(own_last - committed, _LAG_MAX),
        min(committed - applied, _LAG_MAX),
        int(first > commit + 1),
        *config,
    )
