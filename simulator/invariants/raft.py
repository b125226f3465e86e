"""Checks Raft's safety properties (Raft paper, figure 3) and durability across restarts."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from simulator.invariants.log import CommittedLog
from simulator.violation import Violation
from simulator.world.manager_host import ManagerHost
from swarm import api
from swarm.manager.core import effects as fx
from swarm.manager.core.consensus.raft import Role
from swarm.manager.core.consensus.raft.tracker import TrackerConfig
from swarm.manager.core.state_machine import ManagerCore


@dataclass(slots=True)
class _Seen:
    """The observed state of one Raft member, kept across its restarts.

    The `promised_` fields hold the term and index that it has acknowledged to its peers.
    """

    term: int = 0
    commit: int = 0
    vote: int = 0
    config: TrackerConfig | None = None
    role: Role = Role.FOLLOWER
    promised_term: int = 0
    promised_index: int = 0
    durable_commit: int = 0


class RaftInvariants:
    def __init__(self, log: CommittedLog) -> None:
        self._log = log
        self._seen: dict[int, _Seen] = {}
        self._leaders: dict[int, int] = {}
        self._votes: dict[tuple[int, int], int] = {}
        # Maps (index, term) to the entry's data and the term of the entry before it. These must be
        # the same in every manager's log.
        self._entries: dict[tuple[int, int], tuple[int, bytes]] = {}
        self.elections = 0

    def on_start(self, host: ManagerHost, hard_state: api.HardState) -> None:
        """Check that the term, the vote and all acknowledged entries survived a restart."""
        seen = self._seen.setdefault(host.raft_id, _Seen())
        if hard_state.term < seen.promised_term:
            raise Violation(
                "term survives a restart",
                f"{host.name} starts in term {hard_state.term}, and had promised in "
                f"{seen.promised_term}",
            )
        promised = self._votes.get((host.raft_id, hard_state.term))
        if promised is not None and hard_state.vote != promised:
            raise Violation(
                "vote survives a restart",
                f"{host.name} starts with vote {hard_state.vote} in term {hard_state.term}, "
                f"and had voted for {promised}",
            )
        if hard_state.commit < seen.durable_commit:
            raise Violation(
                "commit survives a restart",
                f"{host.name} starts at commit {hard_state.commit}, and had synced "
                f"{seen.durable_commit}",
            )
        last_index = host.live_core.consensus.storage.last_index()
        if last_index < seen.promised_index:
            raise Violation(
                "acknowledged entries survive a restart",
                f"{host.name} starts with {last_index} entries, and had acknowledged "
                f"{seen.promised_index}",
            )
        seen.durable_commit = hard_state.commit
        seen.term, seen.commit, seen.role = hard_state.term, 0, Role.FOLLOWER
        seen.vote, seen.config = hard_state.vote, None

    def on_new_cluster(self, index: int) -> None:
        """Forget past leaders and the log entries after `index`.

        After `init --force-new-cluster`, their terms and indexes may be used again.
        """
        self._leaders.clear()
        self._entries = {key: known for key, known in self._entries.items() if key[0] <= index}

    def on_stop(self, host: ManagerHost) -> None:
        """Forget the volatile state of a manager that has stopped."""
        seen = self._seen[host.raft_id]
        seen.commit, seen.role = 0, Role.FOLLOWER

    def on_turn(self, host: ManagerHost, core: ManagerCore, effects: Sequence[fx.Effect]) -> None:
        raft = core.consensus.node.raft
        seen = self._seen[host.raft_id]
        if raft.term < seen.term or raft.log.committed < seen.commit:
            raise Violation(
                "term and commit never go back",
                f"{host.name}: term {seen.term} to {raft.term}, "
                f"commit {seen.commit} to {raft.log.committed}",
            )
        if seen.vote and raft.term == seen.term and raft.vote != seen.vote:
            raise Violation(
                "a vote stands for its term",
                f"{host.name}: {seen.vote} to {raft.vote} in term {raft.term}",
            )
        if raft.role is Role.LEADER and (seen.role is not Role.LEADER or raft.term != seen.term):
            self._check_election(host, raft.term)
        # Don't check a new leader's commit index, which it may have learned as a follower.
        led = seen.role is Role.LEADER and raft.term == seen.term
        if led and raft.role is Role.LEADER and raft.log.committed > seen.commit:
            _check_commit(host, raft.log.term(raft.log.committed))
            self._check_quorum(host, raft.log.committed, seen.config or raft.tracker.config)
        seen.vote, seen.config = raft.vote, raft.tracker.config
        seen.term, seen.commit, seen.role = raft.term, raft.log.committed, raft.role
        for effect in effects:
            if isinstance(effect, fx.Persist):
                self._check_append(host, effect, seen)
            elif isinstance(effect, fx.Send):
                for message in effect.messages:
                    self._check_sent(seen, message)

    def _check_quorum(self, host: ManagerHost, commit: int, before: TrackerConfig) -> None:
        """Check that a quorum has synced the entry that the leader just committed.

        If the membership has just changed, a quorum of either configuration is enough.
        """
        now = host.live_core.consensus.node.raft.tracker.config
        if self._has_quorum(host, commit, before) or self._has_quorum(host, commit, now):
            return
        voters = now.voters
        durable = [raft_id for raft_id in voters if self._synced_index(host, raft_id) >= commit]
        raise Violation(
            "a quorum has what is committed",
            f"{host.name} commits {commit}: of the voters {sorted(voters)} only "
            f"{sorted(durable)} have it on their disks",
        )

    def _has_quorum(self, host: ManagerHost, commit: int, config: TrackerConfig) -> bool:
        synced = sum(self._synced_index(host, raft_id) >= commit for raft_id in config.voters)
        return 2 * synced > len(config.voters)

    def _synced_index(self, leader: ManagerHost, raft_id: int) -> int:
        if raft_id == leader.raft_id:
            return leader.disk.durable_index
        seen = self._seen.get(raft_id)
        return seen.promised_index if seen is not None else 0

    def _check_election(self, host: ManagerHost, term: int) -> None:
        self.elections += 1
        other = self._leaders.setdefault(term, host.raft_id)
        if other != host.raft_id:
            raise Violation(
                "election safety", f"{other} and {host.raft_id} both lead in term {term}"
            )
        committed = self._log.committed_before(term)
        log = host.live_core.consensus.node.raft.log
        if committed is None or log.first_index() > committed.index + 1:
            return
        if not log.match_term(committed.index, committed.term):
            raise Violation(
                "leader completeness",
                f"{host.name} leads in term {term} without entry {committed.index} "
                f"of term {committed.term}",
            )

    def _check_append(self, host: ManagerHost, persist: fx.Persist, seen: _Seen) -> None:
        if not persist.entries:
            return
        # A newer leader may overwrite acknowledged entries, so stop expecting them on disk.
        seen.promised_index = min(seen.promised_index, persist.entries[0].index - 1)
        first = persist.entries[0]
        before = host.live_core.consensus.node.raft.log.known_term(first.index - 1)
        for entry in persist.entries:
            self._check_matching(host, entry, before)
            before = entry.term

    def _check_matching(self, host: ManagerHost, entry: api.Entry, before: int) -> None:
        """Check that entries with the same index and term are identical in all managers' logs.

        `before` is the previous entry's term, or 0 if unknown.
        """
        key = (entry.index, entry.term)
        known = self._entries.get(key)
        if known is None:
            self._entries[key] = (before, entry.data)
            return
        if known[1] != entry.data or (before and known[0] and known[0] != before):
            raise Violation(
                "log matching",
                f"{host.name} has another entry {entry.index} of term {entry.term}, "
                f"or another one before it ({before} instead of {known[0]})",
            )

    def _check_sent(self, seen: _Seen, message: api.Message) -> None:
        kind = message.type
        if kind == api.MSG_VOTE_RESP and not message.reject:
            candidate = self._votes.setdefault((message.from_, message.term), message.to)
            if candidate != message.to:
                raise Violation(
                    "one vote per term",
                    f"{message.from_} votes for {message.to} in term {message.term}, "
                    f"and had voted for {candidate}",
                )
        if kind in (api.MSG_VOTE_RESP, api.MSG_APP_RESP):
            seen.promised_term = max(seen.promised_term, message.term)
        if kind == api.MSG_APP_RESP and not message.reject:
            seen.promised_index = max(seen.promised_index, message.index)


def _check_commit(host: ManagerHost, entry_term: int) -> None:
    """Check that a leader commits only entries from its own term (Raft paper, 5.4.2)."""
    raft = host.live_core.consensus.node.raft
    if entry_term != raft.term:
        raise Violation(
            "a leader commits by entries of its own term",
            f"{host.name} commits {raft.log.committed} of term {entry_term} in term {raft.term}",
        )
