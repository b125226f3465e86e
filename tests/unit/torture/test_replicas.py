"""Tests that comparing the managers' disks detects diverging stores."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from swarm import api
from swarm.manager.core.cluster.recovery import NewCluster
from swarm.manager.core.store import Store
from swarm.manager.storage.raft_disk import RaftDisk
from swarm.manager.storage.wal import Wal
from swarm.node.state import StateFolder
from swarm.security.log_key import open_encrypter
from tests.support.torture.replicas import compare


def disk(state_dir: Path, services: Sequence[str], commit: int) -> Path:
    """Write a manager's log with one entry per service and the given commit index."""
    raft = StateFolder(state_dir).raft
    conf_state = api.ConfState(voters=[1])
    RaftDisk.create(raft, NewCluster(1, 1, conf_state, Store().snapshot(1, 1, conf_state)))
    entries = [
        api.Entry(index=index, term=1, data=_creation(name).SerializeToString())
        for index, name in enumerate(services, 2)
    ]
    encrypter = open_encrypter(raft)
    wal, _, _ = Wal.open(raft / "wal", encrypter, snapshot_index=1, snapshot_term=1)
    wal.append(api.HardState(term=1, commit=commit), entries)
    wal.sync()
    wal.close()
    return state_dir


def _creation(name: str) -> api.LogPayload:
    change = api.Change(
        create=api.Object(service=api.Service(id=f"id-{name}", name=name, revision=1))
    )
    return api.LogPayload(proposed_at_ns=1, transactions=[api.Transaction(changes=[change])])


def test_replicas_are_compared_up_to_the_common_commit(tmp_path: Path) -> None:
    ahead = disk(tmp_path / "ahead", ["a", "b", "c"], 4)
    behind = disk(tmp_path / "behind", ["a", "b"], 3)
    found = compare([ahead, behind])
    assert (found.index, found.difference) == (3, "")


def test_differing_row_is_reported_with_its_table(tmp_path: Path) -> None:
    found = compare([disk(tmp_path / "x", ["a", "b"], 3), disk(tmp_path / "y", ["b", "a"], 3)])
    assert "TABLE_SERVICE at index 3" in found.difference
