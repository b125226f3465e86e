"""Tests for saving and loading a node's state folder."""

from dataclasses import replace
from pathlib import Path

import pytest

from swarm.host.disk import NoSpaceError
from swarm.node.errors import StateError
from swarm.node.state import StateFolder, StoredState
from swarm.worker.drivers.oci.runtime import OciRuntime
from swarm.worker.runtime.driver import Identity

STATE = StoredState(cluster_id="c", node_id="n", raft_id=7, managers=("a:1", "b:2"))


def test_state_survives_a_round_trip(tmp_path: Path) -> None:
    folder = StateFolder(tmp_path / "state")
    assert folder.load() == StoredState()
    folder.save(STATE)
    assert folder.load() == STATE
    assert folder.update_state(raft_id=8).raft_id == 8
    assert StateFolder(tmp_path / "state").load().raft_id == 8


@pytest.mark.parametrize("bad", [b"", b"{", b"[]", b'"x"', b"7", b"\xff\xfe"])
def test_damaged_file_gets_a_one_line_error(tmp_path: Path, bad: bytes) -> None:
    (tmp_path / "node.json").write_bytes(bad)
    with pytest.raises(StateError, match=r"^[^\n]*node\.json is damaged[^\n]*$"):
        StateFolder(tmp_path).load()


def test_unknown_key_is_blamed_on_a_newer_version(tmp_path: Path) -> None:
    (tmp_path / "node.json").write_text('{"zone": 1}')
    with pytest.raises(StateError, match=r"A newer swarmd has written .*node\.json"):
        StateFolder(tmp_path).load()


def test_unreadable_file_is_named_in_the_error(tmp_path: Path) -> None:
    (tmp_path / "node.json").mkdir()
    with pytest.raises(StateError, match=r"Can't read .*node.json"):
        StateFolder(tmp_path).load()


def test_forget_removes_raft_log_and_state(tmp_path: Path) -> None:
    folder = StateFolder(tmp_path)
    folder.save(STATE)
    folder.raft.mkdir()
    folder.forget_raft()
    assert folder.load().raft_id == 0
    assert not folder.raft.exists()
    assert not folder.has_log
    folder.forget_all()
    assert folder.load() == StoredState()


def test_leftover_log_is_removed_on_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_room(*_: object) -> None:
        raise NoSpaceError("no space left to write node.json")

    folder = StateFolder(tmp_path)
    folder.save(replace(STATE, raft_id=0))
    folder.raft.mkdir()
    monkeypatch.setattr(StateFolder, "save", no_room)
    folder.forget_raft()
    assert not folder.raft.exists()


def test_leave_keeps_volume_data(tmp_path: Path) -> None:
    """A database must still have its data after the node has rejoined."""
    folder = StateFolder(tmp_path)
    folder.save(STATE)
    runtime = OciRuntime(Identity("c", "n"), folder.worker / "runtime" / "oci")
    written = runtime.volumes.directory / "data" / "rows"
    written.parent.mkdir(parents=True)
    written.write_text("rows")
    for name in ("agent.db", "images/blobs/b", "runtime/chosen", "runtime/oci/tasks/t1/run"):
        other = folder.worker / name
        other.parent.mkdir(parents=True, exist_ok=True)
        other.write_text("of the swarm")
    folder.forget_all()
    left = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert left == [written]
