"""Switch a node to a new configuration (Raft dissertation, chapter 4)."""

from __future__ import annotations

from swarm import api
from swarm.manager.core.consensus.raft import confchange
from swarm.manager.core.consensus.raft.confchange import ConfigAndProgress
from swarm.manager.core.consensus.raft.leader import advance_commit
from swarm.manager.core.consensus.raft.raft import NOBODY, Raft, Restoring
from swarm.manager.core.consensus.raft.reads import answer_confirmed_reads
from swarm.manager.core.consensus.raft.ready import Role
from swarm.manager.core.consensus.raft.replication import send_append


def apply_conf_change(raft: Raft, change: api.ConfChange) -> api.ConfState:
    """Apply a committed configuration change. An invalid one raises ValueError."""
    new = confchange.apply_change(raft.tracker, raft.log.last_index(), change)
    return _switch_to_config(raft, new)


def begin_restore(raft: Raft, snapshot: api.Snapshot) -> None:
    """Replace the log with a snapshot, without switching to its membership yet.

    The application may still be applying earlier changes, which need the old membership. The node
    doesn't campaign until the snapshot is applied. Raise ValueError if the snapshot's membership is
    invalid.
    """
    config, progress = confchange.restore(raft.tracker, snapshot.index, snapshot.conf_state)
    raft.restoring = Restoring(snapshot.index, config, progress)
    raft.log.restore(snapshot)


def finish_restore(raft: Raft) -> None:
    """Switch to a restored snapshot's configuration once the snapshot has been applied."""
    restoring = raft.restoring
    if restoring is not None and raft.log.applied >= restoring.index:
        raft.restoring = None
        _switch_to_config(raft, (restoring.config, restoring.progress))


def _switch_to_config(raft: Raft, new: ConfigAndProgress) -> api.ConfState:
    raft.tracker.config, raft.tracker.progress = new
    state = raft.tracker.config.conf_state()
    if raft.role is not Role.LEADER:
        return state
    own = raft.own_progress
    if own is None or own.is_learner:
        raft.become_follower(raft.term, NOBODY)
        return state
    if not advance_commit(raft):
        # Start replicating to new members now, instead of at the next heartbeat or proposal.
        for node in raft.tracker.peer_ids(raft.id):
            send_append(raft, node, even_if_empty=False)
    answer_confirmed_reads(raft)
    if raft.lead_transferee not in raft.tracker.config.voters:
        raft.lead_transferee = NOBODY
    return state
