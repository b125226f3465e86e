"""Validate and compute configuration changes (Raft dissertation, sections 4.1 to 4.3)."""

from __future__ import annotations

from collections.abc import Iterable
from copy import copy

from swarm import api
from swarm.manager.core.raft.progress import Progress
from swarm.manager.core.raft.quorum import JointConfig
from swarm.manager.core.raft.tracker import ProgressTracker, TrackerConfig

ConfigAndProgress = tuple[TrackerConfig, dict[int, Progress]]


def leaves_joint(change: api.ConfChange) -> bool:
    """Return True if the change ends joint consensus."""
    return change.transition == api.CONF_CHANGE_TRANSITION_AUTO and not change.changes


def enters_joint(change: api.ConfChange) -> bool:
    """Return True if the change requires joint consensus or explicitly asks for it."""
    return change.transition != api.CONF_CHANGE_TRANSITION_AUTO or len(change.changes) > 1


class Changer:
    """Computes a new configuration and progress map without modifying the tracker.

    New nodes are probed from `last_index`. Methods raise ValueError for an invalid change.
    """

    def __init__(self, tracker: ProgressTracker, last_index: int) -> None:
        self.tracker = tracker
        self.last_index = last_index

    def change(self, change: api.ConfChange) -> ConfigAndProgress:
        if leaves_joint(change):
            return self.leave_joint()
        if enters_joint(change):
            auto_leave = change.transition != api.CONF_CHANGE_TRANSITION_JOINT_EXPLICIT
            return self.enter_joint(auto_leave, change.changes)
        return self.simple(change.changes)

    def simple(self, changes: Iterable[api.ConfChangeSingle]) -> ConfigAndProgress:
        """Apply changes that add or remove at most one voter in total."""
        draft = self._checked_copy()
        if draft.outgoing:
            raise ValueError("can't apply simple config change in joint config")
        before = frozenset(draft.incoming)
        draft.apply_changes(changes)
        if len(before ^ draft.incoming) > 1:
            raise ValueError("more than one voter changed without entering joint config")
        return draft.checked_result()

    def enter_joint(
        self, auto_leave: bool, changes: Iterable[api.ConfChangeSingle]
    ) -> ConfigAndProgress:
        """Enter joint consensus, in which both the old and the new voters must reach a majority."""
        draft = self._checked_copy()
        if draft.outgoing:
            raise ValueError("config is already joint")
        if not draft.incoming:
            raise ValueError("can't make a zero-voter config joint")
        draft.outgoing = set(draft.incoming)
        draft.apply_changes(changes)
        draft.auto_leave = auto_leave
        return draft.checked_result()

    def leave_joint(self) -> ConfigAndProgress:
        """Leave the joint configuration, and turn demoted voters into learners."""
        draft = self._checked_copy()
        if not draft.outgoing:
            raise ValueError("can't leave a non-joint config")
        draft.leave_joint()
        return draft.checked_result()

    def _checked_copy(self) -> _Draft:
        draft = _Draft(self.tracker, self.last_index)
        draft.checked_result()
        return draft


class _Draft:
    """A mutable copy of a configuration, so that a rejected change has no effect."""

    def __init__(self, tracker: ProgressTracker, last_index: int) -> None:
        config = tracker.config
        self.incoming = set(config.voters.incoming)
        self.outgoing = set(config.voters.outgoing)
        self.learners = set(config.learners)
        self.learners_next = set(config.learners_next)
        self.auto_leave = config.auto_leave
        self.progress = {node: progress.clone() for node, progress in tracker.progress.items()}
        self._tracker = tracker
        self._last_index = last_index

    def apply_changes(self, changes: Iterable[api.ConfChangeSingle]) -> None:
        for change in changes:
            if not change.node_id:
                continue  # the application cancelled this change by clearing its node id
            if change.type == api.CONF_CHANGE_ADD_NODE:
                self._make_voter(change.node_id)
            elif change.type == api.CONF_CHANGE_ADD_LEARNER_NODE:
                self._make_learner(change.node_id)
            elif change.type == api.CONF_CHANGE_REMOVE_NODE:
                self._remove_node(change.node_id)
            elif change.type != api.CONF_CHANGE_UPDATE_NODE:
                raise ValueError(f"unexpected conf change type {change.type}")
        if not self.incoming:
            raise ValueError("removed all voters")

    def leave_joint(self) -> None:
        for node in self.learners_next:
            self.learners.add(node)
            self.progress[node].is_learner = True
        self.learners_next.clear()
        for node in self.outgoing - self.incoming - self.learners:
            self.progress.pop(node, None)
        self.outgoing.clear()
        self.auto_leave = False

    def checked_result(self) -> ConfigAndProgress:
        self._check_invariants()
        config = TrackerConfig(
            voters=JointConfig(self.incoming, self.outgoing),
            learners=frozenset(self.learners),
            learners_next=frozenset(self.learners_next),
            auto_leave=self.auto_leave,
        )
        return config, self.progress

    def _make_voter(self, node: int) -> None:
        progress = self.progress.get(node)
        if progress is None:
            self._add_progress(node, is_learner=False)
        else:
            progress.is_learner = False
            self.learners.discard(node)
            self.learners_next.discard(node)
        self.incoming.add(node)

    def _make_learner(self, node: int) -> None:
        progress = self.progress.get(node)
        if progress is None:
            self._add_progress(node, is_learner=True)
            self.learners.add(node)
            return
        if progress.is_learner:
            return
        self._remove_node(node)
        self.progress[node] = progress
        if node in self.outgoing:
            self.learners_next.add(node)
        else:
            progress.is_learner = True
            self.learners.add(node)

    def _remove_node(self, node: int) -> None:
        if node not in self.progress:
            return
        self.incoming.discard(node)
        self.learners.discard(node)
        self.learners_next.discard(node)
        if node not in self.outgoing:
            del self.progress[node]

    def _add_progress(self, node: int, *, is_learner: bool) -> None:
        # Mark a new node as active. Otherwise the leader's quorum check could fail before the node
        # has had time to respond.
        self.progress[node] = Progress(
            match=0,
            next=max(self._last_index, 1),
            is_learner=is_learner,
            recent_active=True,
            inflights=self._tracker.new_inflights(),
        )

    def _check_invariants(self) -> None:
        for node in sorted(self.incoming | self.outgoing | self.learners | self.learners_next):
            if node not in self.progress:
                raise ValueError(f"no progress for {node}")
        for node in sorted(self.learners_next):
            if node not in self.outgoing:
                raise ValueError(f"{node} is in learners_next, but not in the outgoing voters")
            if self.progress[node].is_learner:
                raise ValueError(f"{node} is in learners_next, but already marked as learner")
        for node in sorted(self.learners):
            if node in self.outgoing:
                raise ValueError(f"{node} is in learners and in the outgoing voters")
            if node in self.incoming:
                raise ValueError(f"{node} is in learners and in the incoming voters")
            if not self.progress[node].is_learner:
                raise ValueError(f"{node} is in learners, but not marked as learner")
        if not self.outgoing and self.auto_leave:
            raise ValueError("auto_leave is set in a config that is not joint")


def restore(tracker: ProgressTracker, last_index: int, state: api.ConfState) -> ConfigAndProgress:
    """Rebuild a configuration from a ConfState, starting with an empty tracker.

    Raise ValueError if no sequence of changes can produce that state.
    """
    work = copy(tracker)
    for node in state.voters_outgoing or state.voters:
        change = api.ConfChangeSingle(type=api.CONF_CHANGE_ADD_NODE, node_id=node)
        work.config, work.progress = Changer(work, last_index).simple([change])
    if state.voters_outgoing:
        work.config, work.progress = Changer(work, last_index).enter_joint(
            state.auto_leave, _incoming_changes(state)
        )
        return work.config, work.progress
    for node in state.learners:
        change = api.ConfChangeSingle(type=api.CONF_CHANGE_ADD_LEARNER_NODE, node_id=node)
        work.config, work.progress = Changer(work, last_index).simple([change])
    return work.config, work.progress


def _incoming_changes(state: api.ConfState) -> list[api.ConfChangeSingle]:
    """Return the membership changes that turn the old set of voters into `state`."""
    removed = [(api.CONF_CHANGE_REMOVE_NODE, node) for node in state.voters_outgoing]
    voters = [(api.CONF_CHANGE_ADD_NODE, node) for node in state.voters]
    learners = [
        (api.CONF_CHANGE_ADD_LEARNER_NODE, node) for node in [*state.learners, *state.learners_next]
    ]
    return [
        api.ConfChangeSingle(type=kind, node_id=node)
        for kind, node in [*removed, *voters, *learners]
    ]


def conf_state_after(state: api.ConfState, change: api.ConfChange) -> api.ConfState:
    """Apply a change directly to a ConfState. Raise ValueError if the change is invalid."""
    tracker = ProgressTracker()
    tracker.config, tracker.progress = restore(tracker, 0, state)
    config, _ = Changer(tracker, 0).change(change)
    return config.conf_state()
