"""Tests for storing a snapshot that the leader sends."""

import asyncio
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarm import api
from swarm.manager.api.calls.interceptor import Context
from swarm.manager.api.peers import raft
from swarm.manager.api.peers.raft import RaftApi
from swarm.manager.core.store import Store
from swarm.manager.manager import Manager
from swarm.manager.storage.raft_disk import RaftDisk
from swarm.manager.storage.snapshots import SnapshotWriter
from swarm.manager.transport import RAFT_ID_METADATA
from tests.support.waiting import WAIT_S


async def chunks() -> AsyncIterator[api.SnapshotChunk]:
    yield api.SnapshotChunk(message=api.Message(from_=2, snapshot=api.Snapshot(index=9, term=1)))
    yield api.SnapshotChunk(data=b"a piece")


def caller(_: object) -> SimpleNamespace:
    return SimpleNamespace(node_id="n2")


def introduced(*_: object) -> None:
    """Ignore the address that a peer announces."""


async def test_discarded_snapshot_closes_after_pending_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the snapshot were closed during a write, the log could reuse its file descriptor."""
    disk = RaftDisk.open(tmp_path).disk
    writing, go_on, done = threading.Event(), threading.Event(), list[str]()
    discard = SnapshotWriter.discard

    def write(_: SnapshotWriter, __: bytes) -> None:
        writing.set()
        go_on.wait(WAIT_S)
        done.append("written")

    def noted(writer: SnapshotWriter) -> None:
        done.append("closed")
        discard(writer)

    monkeypatch.setattr(SnapshotWriter, "write", write)
    monkeypatch.setattr(SnapshotWriter, "discard", noted)
    monkeypatch.setattr(raft, "peer_of", caller)
    manager = SimpleNamespace(store=Store(), disk=disk, introduce_peer=introduced)
    context = SimpleNamespace(invocation_metadata=lambda: ((RAFT_ID_METADATA, "2"),))
    servicer = RaftApi(cast("Manager", manager))
    call = asyncio.ensure_future(
        cast("Any", servicer.SendSnapshot(chunks(), cast("Context", context)))
    )
    await asyncio.to_thread(writing.wait, WAIT_S)
    call.cancel()
    await asyncio.gather(call, return_exceptions=True)
    go_on.set()
    await disk.close()
    assert done == ["written", "closed"]
