"""Replays each manager's log to the same index and compares the resulting stores."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from swarm import api
from swarm.manager.core.consensus.consensus import Consensus
from swarm.manager.core.consensus.raft import MemoryStorage
from swarm.manager.core.effects import Effect
from swarm.manager.core.store import Store
from swarm.manager.storage.raft_disk import RaftDisk
from swarm.node.state import StateFolder


@dataclass(frozen=True, slots=True)
class Compared:
    """The result of comparing the stores at `index`. `difference` is empty if they match."""

    index: int
    difference: str


def compare(state_dirs: Sequence[Path]) -> Compared:
    """Compare table digests at the highest index that every manager knows is committed.

    Raises a disk error if a log can't be read.
    """
    opened = [RaftDisk.open(StateFolder(folder).raft) for folder in state_dirs]
    commits = [one.storage.initial_state()[0].commit for one in opened]
    # A snapshot contains only committed entries, even if the other managers don't know that yet.
    index = max(min(commits), *(one.storage.snapshot().index for one in opened))
    replayed = [_replay(one.store, one.storage, index) for one in opened]
    differing: list[str] = []
    for table in set(api.Table.values()) - {api.TABLE_UNSPECIFIED}:
        digests = [store.digest(table) for store in replayed]
        if len(set(digests)) > 1:
            differing.append(f"{api.Table.Name(table)} at index {index}: {digests}")
    return Compared(index, "; ".join(differing))


def _replay(store: Store, storage: MemoryStorage, index: int) -> Store:
    """Apply the log to the store up to `index`, as a manager does at startup."""
    state = api.HardState()
    state.CopyFrom(storage.initial_state()[0])
    state.commit = index
    storage.set_hard_state(state)
    consensus = Consensus(1, storage, store, random.Random(0), b"compared")
    effects: list[Effect] = []
    while consensus.applied_index < index:
        before = consensus.applied_index
        consensus.process_readys(0.0, effects)
        if consensus.applied_index == before:
            raise RuntimeError(f"nothing can be applied above index {before}, of {index}")
    return consensus.store
