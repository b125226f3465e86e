"""Helpers for the tests that drive a RawNode themselves."""

from swarm import api
from swarm.api import Snapshot
from swarm.manager.core.consensus.raft import MemoryStorage, RawNode, Ready, Role
from swarm.manager.core.consensus.raft.progress import Progress
from swarm.manager.core.consensus.raft.tracker import TrackerConfig

CHANGE_TYPE_BY_LETTER = {
    "v": api.CONF_CHANGE_ADD_NODE,
    "l": api.CONF_CHANGE_ADD_LEARNER_NODE,
    "r": api.CONF_CHANGE_REMOVE_NODE,
}


def parse_change(word: str) -> api.ConfChange:
    """Parse "v1" (add voter 1), "l2" (add learner 2) or "r3" (remove node 3)."""
    single = api.ConfChangeSingle(type=CHANGE_TYPE_BY_LETTER[word[0]], node_id=int(word[1:]))
    return api.ConfChange(single=single)


class LongestTimeout:
    """Gives a node the longest election timeout, so that its lease ends before it campaigns."""

    def randrange(self, stop: int, /) -> int:
        return stop - 1


def last_applied_index(ready: Ready) -> int:
    """Return the index to pass to `RawNode.applied`, or 0 if there is nothing to apply."""
    if ready.committed_entries:
        return ready.committed_entries[-1].index
    return ready.snapshot.index if ready.snapshot is not None else 0


def advance(node: RawNode, ready: Ready) -> None:
    """Report that a Ready has been both written to disk and applied."""
    node.persisted(ready)
    if index := last_applied_index(ready):
        node.applied(index)


def end_lease(node: RawNode) -> None:
    """Let an election timeout pass on a follower, so that it answers requests for votes again."""
    if node.raft.role is Role.FOLLOWER and node.raft.in_lease():
        node.raft.election_elapsed = node.raft.config.election_tick


class NewestSnapshotStorage(MemoryStorage):
    """A storage that returns the state machine's current state as its snapshot."""

    newest: Snapshot | None = None

    def snapshot(self) -> Snapshot:
        return self.newest if self.newest is not None else super().snapshot()


def describe_config(config: TrackerConfig) -> str:
    voters, learners = (" ".join(map(str, sorted(ids))) for ids in (config.voters, config.learners))
    return f"voters=({voters}) learners=({learners})" if learners else f"voters=({voters})"


def describe_progress(progress: Progress) -> str:
    words = [f"{progress.state.name} match={progress.match} next={progress.next}"]
    if progress.is_learner:
        words.append("learner")
    if progress.is_paused():
        words.append("paused")
    if progress.pending_snapshot:
        words.append(f"pending_snapshot={progress.pending_snapshot}")
    if not progress.recent_active:
        words.append("inactive")
    if count := progress.inflights.count():
        words.append(f"inflight={count}{'[full]' if progress.inflights.full() else ''}")
    return " ".join(words)
