"""A Raft node's state and its role transitions.

The protocol's rules are functions in the neighbouring modules, and `step` routes messages to them.
"""

from __future__ import annotations

from dataclasses import dataclass

from swarm import api
from swarm.manager.core.consensus.raft import confchange
from swarm.manager.core.consensus.raft.config import Config
from swarm.manager.core.consensus.raft.log import RaftLog
from swarm.manager.core.consensus.raft.progress import Progress
from swarm.manager.core.consensus.raft.readonly import ReadOnly
from swarm.manager.core.consensus.raft.ready import ReadState, Role, SoftState
from swarm.manager.core.consensus.raft.tracker import ProgressTracker, TrackerConfig

NOBODY = 0
"""The node id that stands for no leader or no vote."""

_WITH_OWN_TERM = frozenset(
    {api.MSG_VOTE, api.MSG_VOTE_RESP, api.MSG_PRE_VOTE, api.MSG_PRE_VOTE_RESP}
)
_AFTER_APPEND = frozenset({api.MSG_APP_RESP, api.MSG_VOTE_RESP, api.MSG_PRE_VOTE_RESP})


@dataclass(frozen=True, slots=True)
class Restoring:
    """The membership from a snapshot that has been received but not yet applied."""

    index: int
    config: TrackerConfig
    progress: dict[int, Progress]


class Raft:
    """The state of a Raft node.

    A new configuration change must wait until `pending_conf_index` is applied. `uncommitted_size`
    estimates the bytes proposed but not yet applied. `messages_after_append` may be sent only after
    the disk write. The node also addresses some of them to itself, to count its own vote and log.
    """

    def __init__(self, config: Config) -> None:
        self.config = config
        self.id = config.id
        self.log = RaftLog(config.storage, config.max_committed_size_per_ready)
        self.tracker = ProgressTracker(max_inflight=config.max_inflight_msgs)
        self.term = 0
        self.vote = NOBODY
        self.lead = NOBODY
        self.role = Role.FOLLOWER
        self.lead_transferee = NOBODY
        self.pending_conf_index = 0
        self.uncommitted_size = 0
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.randomized_election_timeout = 0
        self.restoring: Restoring | None = None
        self.reads = ReadOnly()
        self.read_states: list[ReadState] = []
        self.messages: list[api.Message] = []
        self.messages_after_append: list[api.Message] = []
        self._load_state()

    def _load_state(self) -> None:
        hard_state, conf_state = self.config.storage.initial_state()
        self.term = hard_state.term
        self.vote = hard_state.vote
        # The stored commit index may be inaccurate, so clamp it between the applied index and the
        # end of the log. The leader will send the current value.
        applied, last_index = self.config.applied, self.log.last_index()
        if applied > last_index:
            raise ValueError(
                f"applied {applied} is beyond the last entry {last_index}: "
                "state and log are not of the same node, or the log was lost"
            )
        self.log.committed = max(self.log.committed, min(hard_state.commit, last_index), applied)
        self.log.applying = self.log.applied = max(self.log.applied, applied)
        self.tracker.config, self.tracker.progress = confchange.restore(
            self.tracker, self.log.last_index(), conf_state
        )
        self.become_follower(self.term, NOBODY)

    @property
    def own_progress(self) -> Progress | None:
        """This node's own replication progress, or None if it isn't a member."""
        return self.tracker.progress.get(self.id)

    def soft_state(self) -> SoftState:
        return SoftState(self.lead, self.role)

    def promotable(self) -> bool:
        """Return True if this node may campaign: it is a voter and has no pending snapshot."""
        progress = self.own_progress
        return (
            progress is not None
            and not progress.is_learner
            and self.restoring is None
            and self.log.unstable.snapshot is None
        )

    def in_lease(self) -> bool:
        """Return True if vote requests should be ignored because the leader was recently active."""
        return self.lead != NOBODY and self.election_elapsed < self.config.election_tick

    def send(self, message: api.Message) -> None:
        """Queue a message. Responses to votes and appends are held until our state is on disk."""
        if not message.from_:
            message.from_ = self.id
        kind = message.type
        if kind in _WITH_OWN_TERM:
            assert message.term or message.reject, "a campaign message says for which term"
        elif kind != api.MSG_READ_INDEX:
            message.term = self.term
        if kind in _AFTER_APPEND:
            self.messages_after_append.append(message)
        else:
            assert message.to != self.id, "only promises are sent to oneself"
            self.messages.append(message)

    def reset(self, term: int) -> None:
        """Enter `term` and clear all state that belongs to the previous role."""
        if self.term != term:
            self.term = term
            self.vote = NOBODY
        self.lead = NOBODY
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.randomized_election_timeout = self.config.election_tick + self.config.rng.randrange(
            self.config.election_tick
        )
        self.lead_transferee = NOBODY
        self.pending_conf_index = 0
        self.uncommitted_size = 0
        self.reads = ReadOnly()
        self.tracker.votes = {}
        last_index = self.log.last_index()
        for node, progress in self.tracker.progress.items():
            self.tracker.progress[node] = Progress(
                match=last_index if node == self.id else 0,
                next=last_index + 1,
                is_learner=progress.is_learner,
                inflights=self.tracker.new_inflights(),
            )

    def become_follower(self, term: int, lead: int) -> None:
        """Become a follower of `lead`, which is NOBODY if the leader is unknown."""
        self.reset(term)
        self.lead = lead
        self.role = Role.FOLLOWER

    def become_pre_candidate(self) -> None:
        """Start a pre-vote, which changes neither term nor vote (dissertation, 9.6)."""
        assert self.role is not Role.LEADER
        self.tracker.votes = {}
        self.lead = NOBODY
        self.role = Role.PRE_CANDIDATE

    def become_candidate(self) -> None:
        assert self.role is not Role.LEADER
        self.reset(self.term + 1)
        self.vote = self.id
        self.role = Role.CANDIDATE

    def become_leader(self) -> None:
        """Become the leader. The caller must append and broadcast the term's first entry."""
        assert self.role is not Role.FOLLOWER
        self.reset(self.term)
        self.lead = self.id
        self.role = Role.LEADER
        progress = self.own_progress
        assert progress is not None
        progress.become_replicate()
        progress.recent_active = True
