"""Tests for starting a node from damaged or incomplete state."""

import asyncio
import shutil
import threading
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, cast

import pytest

from swarm import api
from swarm.node.config import NodeConfig
from swarm.node.daemon_api import DaemonApi
from swarm.node.errors import NodeError, StateError
from swarm.node.identity import NodeIdentity
from swarm.node.membership import Membership
from swarm.node.node import Node
from swarm.node.state import StateFolder, StoredState
from swarm.security.certificates import (
    Role,
    create_request,
    create_root,
    key_id_of_request,
)
from swarm.security.key_lock import generate_unlock_key
from tests.support.bundles import issue_bundle
from tests.support.waiting import WAIT_S


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    """Return the configuration of a worker that has joined a cluster."""
    now = datetime.now(UTC)
    root, keys = create_root("c1", now=now), create_request()
    node_id = key_id_of_request(keys.csr_pem)
    config = NodeConfig(tmp_path / "state", tmp_path / "sock")
    identity = NodeIdentity(config)
    bundle = issue_bundle(root, Role.WORKER, "c1", keys=keys, now=now)
    identity.keys.save(bundle, now=now)
    identity.set_identity(StoredState("c1", node_id), bundle)
    return config


@pytest.mark.parametrize("lost", ["certificates", "certificates/000001", "certificates/node.key"])
def test_recovery_hint_for_lost_certificates_works(config: NodeConfig, lost: str) -> None:
    path = (config.state_dir / lost).resolve()
    shutil.rmtree(path) if path.is_dir() else path.write_bytes(b"")
    with pytest.raises(StateError, match=f"move {config.state_dir} away, start swarmd again"):
        NodeIdentity(config).load_bundle()
    config.state_dir.rename(config.state_dir.with_name("away"))
    assert not NodeIdentity(config).exists


def test_start_removes_plaintext_key_left_by_crash(
    config: NodeConfig,
) -> None:
    """A leftover unencrypted key would otherwise stay on disk until the next renewal."""
    identity, unlock_key = NodeIdentity(config), generate_unlock_key()
    identity.set_identity(identity.state, identity.load_bundle())
    shutil.copytree(config.state_dir / "certificates" / "000001", config.state_dir / "before")
    identity.set_unlock_key(unlock_key)
    (config.state_dir / "before").rename(config.state_dir / "certificates" / "000001")
    again = NodeIdentity(config)
    again.folder.lock.unlock(unlock_key)
    assert again.load_bundle() == identity.bundle
    keys = (config.state_dir / "certificates").rglob("*.key")
    assert not [path for path in keys if b"PRIVATE KEY" in path.read_bytes()]


async def test_locked_manager_without_address_answers_info(
    config: NodeConfig,
) -> None:
    identity = NodeIdentity(config)
    state = replace(identity.state, listen_addr="no.such.invalid")
    identity.set_identity(state, identity.load_bundle())
    identity.set_unlock_key(generate_unlock_key())
    node = Node(config)
    await node.start()
    info = await DaemonApi(node).Info(api.InfoRequest(), cast("Any", None))
    assert info.state == api.LOCAL_NODE_STATE_LOCKED


async def test_demoted_worker_removes_its_old_log(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Swarmd may be killed while a demoted manager is deleting its Raft files."""
    node = Node(config)
    key = node.identity.folder.raft / "key"
    key.parent.mkdir()
    key.write_text("of the swarm's secrets")
    monkeypatch.setattr(node.agent, "start", lambda: None)
    await node.start()
    await node.stop()
    assert not key.parent.exists()


async def test_stopping_daemon_rejects_leave(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While swarmd is stopping, no agent is left to stop the tasks."""
    node = Node(config)
    monkeypatch.setattr(node.agent, "start", lambda: None)
    await node.start()
    await node.stop()
    with pytest.raises(NodeError, match="Start it again, then repeat your command"):
        await Membership(node).leave(force=True)
    assert NodeIdentity(config).exists


@pytest.mark.parametrize("ends_at", ["raft", "worker"])
def test_interrupted_leave_is_completed(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch, ends_at: str
) -> None:
    """Leftover Raft files contain the cluster's root key and secrets."""

    def rmtree(path: Path, **_: object) -> None:
        if path.name == ends_at:
            raise KeyboardInterrupt
        remove(path)

    identity = NodeIdentity(config)
    for folder in (identity.folder.raft, identity.folder.worker):
        folder.mkdir()
        (folder / "file").write_text("of the swarm")
    remove = shutil.rmtree
    monkeypatch.setattr("swarm.node.state.shutil.rmtree", rmtree)
    monkeypatch.setattr("swarm.node.state.remove_tree", rmtree)
    with pytest.raises(KeyboardInterrupt):
        identity.forget_cluster()
    monkeypatch.undo()
    again = NodeIdentity(config)
    assert not again.exists
    assert not again.keys.exists()
    assert not [path for path in config.state_dir.rglob("*") if path.is_file()]


async def test_slow_cleanup_on_leave_does_not_block_the_loop(
    config: NodeConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Deleting images may take longer than systemd's watchdog period."""
    lives, loop = threading.Event(), asyncio.get_running_loop()
    waited: list[bool] = []

    def wait_for_loop(_: StateFolder) -> None:
        loop.call_soon_threadsafe(lives.set)
        waited.append(lives.wait(WAIT_S))

    node = Node(config)
    monkeypatch.setattr(node.agent, "start", lambda: None)
    await node.start()
    monkeypatch.setattr(StateFolder, "forget_all", wait_for_loop)
    await Membership(node).leave(force=False)
    assert all(waited)
    assert not node.identity.exists
    await node.stop()
