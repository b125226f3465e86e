"""Validate and compute configuration changes, one member at a time (Raft dissertation, 4.1).

The functions don't modify the tracker. New nodes are probed from `last_index`.
"""

from __future__ import annotations

from swarm import api
from swarm.manager.core.consensus.raft.progress import Progress
from swarm.manager.core.consensus.raft.quorum import MajorityConfig
from swarm.manager.core.consensus.raft.tracker import ProgressTracker, TrackerConfig

ConfigAndProgress = tuple[TrackerConfig, dict[int, Progress]]


def apply_change(
    tracker: ProgressTracker, last_index: int, change: api.ConfChange
) -> ConfigAndProgress:
    """Return the configuration and progress after a change. Raise ValueError if it is invalid."""
    node, kind = change.single.node_id, change.single.type
    if not node:
        raise ValueError("the change names no node")
    progress = {member: known.clone() for member, known in tracker.progress.items()}
    if kind == api.CONF_CHANGE_REMOVE_NODE:
        progress.pop(node, None)
    elif kind in (api.CONF_CHANGE_ADD_NODE, api.CONF_CHANGE_ADD_LEARNER_NODE):
        if node not in progress:
            progress[node] = _new_progress(tracker, last_index)
        progress[node].is_learner = kind == api.CONF_CHANGE_ADD_LEARNER_NODE
    else:
        raise ValueError(f"unexpected conf change type {kind}")
    config = _config_of(progress)
    if not config.voters:
        raise ValueError("removed all voters")
    return config, progress


def restore(tracker: ProgressTracker, last_index: int, state: api.ConfState) -> ConfigAndProgress:
    """Build a configuration from a ConfState. Raise ValueError if no changes can lead to it."""
    if state.learners and not state.voters:
        raise ValueError("the configuration has learners, but no voters")
    if both := set(state.voters) & set(state.learners):
        raise ValueError(f"{min(both)} is both a voter and a learner")
    progress = {
        node: _new_progress(tracker, last_index) for node in [*state.voters, *state.learners]
    }
    for node in state.learners:
        progress[node].is_learner = True
    return _config_of(progress), progress


def conf_state_after(state: api.ConfState, change: api.ConfChange) -> api.ConfState:
    """Apply a change directly to a ConfState. Raise ValueError if the change is invalid."""
    tracker = ProgressTracker()
    tracker.config, tracker.progress = restore(tracker, 0, state)
    config, _ = apply_change(tracker, 0, change)
    return config.conf_state()


def _new_progress(tracker: ProgressTracker, last_index: int) -> Progress:
    # Mark a new node as active. Otherwise the leader's quorum check could fail before the node has
    # had time to respond.
    return Progress(
        match=0, next=max(last_index, 1), recent_active=True, inflights=tracker.new_inflights()
    )


def _config_of(progress: dict[int, Progress]) -> TrackerConfig:
    learners = frozenset(node for node, known in progress.items() if known.is_learner)
    return TrackerConfig(MajorityConfig(progress.keys() - learners), learners)
