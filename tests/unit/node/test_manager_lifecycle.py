"""Tests for starting and stopping a node's manager, without real peers."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarm import api
from swarm.host.disk import NoSpaceError
from swarm.manager.core.cluster.recovery import NewCluster
from swarm.manager.core.store import Store
from swarm.manager.core.store.snapshot import FORMAT
from swarm.manager.storage.raft_disk import RaftDisk
from swarm.manager.storage.wal import Wal
from swarm.model.cluster.features import FEATURE_LEVEL, FEATURE_LEVEL_MIN
from swarm.node import agent_lifecycle
from swarm.node import manager_lifecycle as management
from swarm.node import node as node_module
from swarm.node.config import NodeConfig
from swarm.node.errors import ListenError, StateError
from swarm.node.identity import NodeIdentity
from swarm.node.manager_lifecycle import ManagerState
from swarm.node.node import Node
from swarm.node.state import StoredState
from swarm.security.log_key import open_encrypter

pytestmark = pytest.mark.usefixtures("virtual_time")


class Role:
    stopped = False

    def unlock_key(self) -> None:
        return None

    def manager_addresses(self) -> list[str]:
        return ["127.0.0.1:2378", "127.0.0.2:2378"]

    async def update_addresses(self, now: object, *, is_given: bool) -> None:
        pass

    async def stop(self, *, resign: bool) -> None:
        self.stopped = True


async def test_manager_removed_with_full_disk_rejoins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A full disk may be the very reason why the manager was removed."""
    node = Node(NodeConfig(tmp_path, tmp_path / "sock", listen_addr="127.0.0.1"))
    node.identity.set_identity(StoredState("c1", "n1", raft_id=1), cast("Any", SimpleNamespace()))
    role = node.manager.server = cast("Any", Role())

    tries: list[StoredState] = []
    save = node.identity.folder.save

    def little_room(state: StoredState) -> None:
        tries.append(state)
        if len(tries) < 4:
            raise NoSpaceError("there is no space for node.json")
        save(state)

    joined: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    async def join(*_: object) -> None:
        joined.set_result(node.identity.state.raft_id)
        await asyncio.sleep(60)

    monkeypatch.setattr(NodeIdentity, "is_manager", True)
    monkeypatch.setattr(node.identity.folder, "save", little_room)
    monkeypatch.setattr(node._roles, "change_role", lambda _: asyncio.sleep(0))
    monkeypatch.setattr(management, "join_raft", join)
    monkeypatch.setattr(management, "check_ports_free", lambda _: None)
    monkeypatch.setattr(management, "_RETRY_S", 0.01)
    await node._roles._after_removal(role, "this manager was removed from the cluster")
    assert role.stopped
    async with asyncio.timeout(5):
        assert await joined == 0
    await node.background.cancel()


async def test_force_new_cluster_on_full_disk_changes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(NodeConfig(tmp_path, tmp_path / "sock", listen_addr="127.0.0.1"))
    node.identity.set_identity(StoredState("c1", "n1", raft_id=1), cast("Any", SimpleNamespace()))
    role = node.manager.server = cast("Any", Role())

    def no_room(_: StoredState) -> None:
        raise NoSpaceError("there is no space for node.json")

    monkeypatch.setattr(node.identity.folder, "save", no_room)
    with pytest.raises(NoSpaceError):
        await node.manager.force_new_cluster("127.0.0.1", "", node.identity.resolve_addresses())
    assert node.manager_server is role
    assert not role.stopped
    assert node.identity.state.raft_id == 1


async def test_interrupted_recreation_without_log_gives_hint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = Node(NodeConfig(tmp_path, tmp_path / "sock", listen_addr="127.0.0.1"))
    state = StoredState("c1", "n1", raft_id=1, new_raft_id=3)
    node.identity.set_identity(state, cast("Any", SimpleNamespace(to_texts=dict)))
    await node.manager.resume_manager()
    assert node.manager.state is ManagerState.BLOCKED
    assert "This manager's log is missing from" in node.identity.problem
    # After a demotion and promotion, the next start must not force a new cluster.
    node.manager.forget_group()
    assert node.identity.state.new_raft_id == 0


async def test_temporarily_unreadable_state_is_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A manager can fail to start temporarily, for example with too many open files."""
    node = Node(NodeConfig(tmp_path, tmp_path / "sock", listen_addr="127.0.0.1"))
    node.identity.set_identity(StoredState("c1", "n1"), cast("Any", SimpleNamespace()))
    tries: list[str] = []
    came_back = asyncio.Event()

    async def enter() -> None:
        tries.append(node.identity.problem)
        if len(tries) == 1:
            raise StateError("cannot read node.json: Too many open files")
        came_back.set()
        await asyncio.sleep(60)

    monkeypatch.setattr(NodeIdentity, "is_manager", True)
    monkeypatch.setattr(management, "_RETRY_S", 0.01)
    monkeypatch.setattr(node.manager, "_join_group", enter)
    node.manager.start_manager()
    async with asyncio.timeout(5):
        await came_back.wait()
    assert "Too many open files" in tries[1]
    await node.background.cancel()


@pytest.mark.parametrize(
    ("listen", "advertise", "own"),
    [
        ("127.0.0.1", "", []),
        ("127.0.0.9", "", ["127.0.0.9:2378"]),
        ("0.0.0.0", "127.0.0.2", []),
        ("0.0.0.0", "203.0.113.1", ["127.0.0.1:2378"]),
    ],
)
async def test_agent_finds_own_manager_after_address_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, listen: str, advertise: str, own: list[str]
) -> None:
    """The cluster's only manager may get a new address from DHCP."""
    given: list[list[str]] = []

    def agent(settings: dict[str, Any], _: object, _waiting: object) -> Any:
        given.append(settings["managers"])
        return SimpleNamespace(start=lambda: None, set_managers=given.append)

    class Members(Role):
        def manager_addresses(self) -> list[str]:
            return members

    members = ["203.0.113.1:2378"] if own == ["127.0.0.1:2378"] else Role().manager_addresses()
    monkeypatch.setattr(agent_lifecycle, "AgentProcess", agent)
    monkeypatch.setattr(node_module, "_MAINTENANCE_S", 0.01)
    node = Node(NodeConfig(tmp_path, tmp_path / "sock", listen_addr=listen))
    state = StoredState("c1", "n1", advertise_addr=advertise, raft_id=1, managers=tuple(members))
    node.identity.set_identity(state, cast("Any", SimpleNamespace(to_texts=dict)))
    node.manager.server = cast("Any", Members())
    node.agent.start()
    assert given == [[*own, *members]]
    # The machine moves to another network while swarmd is running.
    node._on_agent_event({"event": "no_session", "reason": "no manager can be reached"})
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.1):
            await node._maintenance_loop()
    assert given[1:]
    assert given[-1] == [*own, *members]


def read_files(folder: Path) -> dict[Path, tuple[int, bytes]]:
    files = filter(Path.is_file, folder.rglob("*"))
    return {path: (path.stat().st_mtime_ns, path.read_bytes()) for path in files}


@pytest.mark.parametrize(
    ("header", "logged_level", "reason"),
    [
        ({"format": FORMAT + 1}, 0, "A newer swarmd has written this snapshot"),
        ({"feature_level": FEATURE_LEVEL + 1}, 0, "features of a newer swarmd"),
        ({"feature_level": FEATURE_LEVEL_MIN - 1}, 0, "too old for this swarmd"),
        ({"feature_level": FEATURE_LEVEL}, FEATURE_LEVEL + 1, "features of a newer swarmd"),
    ],
)
async def test_state_of_another_version_is_refused_unchanged(
    tmp_path: Path, header: dict[str, Any], logged_level: int, reason: str
) -> None:
    node = Node(NodeConfig(tmp_path, tmp_path / "sock", listen_addr="127.0.0.1"))
    node.identity.set_identity(StoredState("c1", "n1", raft_id=1), cast("Any", SimpleNamespace()))
    raft, conf_state = node.identity.folder.raft, api.ConfState(voters=[1])
    image = Store().snapshot(1, 1, conf_state)
    image.header.MergeFrom(api.SnapshotHeader(**header))
    RaftDisk.create(raft, NewCluster(1, 1, conf_state, image))
    payload = api.LogPayload()
    payload.transactions.add().changes.add().replace.cluster.feature_level = logged_level
    log, _, _ = Wal.open(raft / "wal", open_encrypter(raft), snapshot_index=1, snapshot_term=1)
    log.append(None, [api.Entry(index=2, term=1, data=payload.SerializeToString())])
    log.sync()
    log.close()
    before = read_files(tmp_path)
    with pytest.raises(StateError, match=reason):
        await node.manager.resume_manager()
    assert read_files(tmp_path) == before


async def test_manager_resumes_after_failed_recreation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A briefly occupied port blocks both the new cluster and the old manager's restart."""
    node = Node(NodeConfig(tmp_path, tmp_path / "sock", listen_addr="127.0.0.1"))
    state = StoredState("c1", "n1", raft_id=1)
    node.identity.set_identity(state, cast("Any", SimpleNamespace(to_texts=dict)))
    RaftDisk.create_empty(node.identity.folder.raft)
    came_back = asyncio.Event()
    starts: list[int] = []

    def taken(_: object) -> None:
        raise ListenError("another process has it")

    async def start() -> None:
        starts.append(node.identity.state.raft_id)
        if len(starts) == 1:
            raise ListenError("another process has it")
        came_back.set()
        await asyncio.sleep(60)

    monkeypatch.setattr(NodeIdentity, "is_manager", True)
    monkeypatch.setattr(management, "check_ports_free", taken)
    monkeypatch.setattr(node.manager, "_start_server", start)
    with pytest.raises(ListenError):
        await node.manager.force_new_cluster("127.0.0.1", "", node.identity.resolve_addresses())
    async with asyncio.timeout(5):
        await came_back.wait()
    assert starts == [1, 1]
    assert node.identity.state == state
    await node.background.cancel()


async def test_interrupted_recreation_finishes_at_next_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log may already belong to the new cluster, so the old raft id must not return.

    With it, the manager would have no leader and would tell its peers that they are superseded.
    """
    node = Node(NodeConfig(tmp_path, tmp_path / "sock", listen_addr="127.0.0.1"))
    node.identity.set_identity(StoredState("c1", "n1", raft_id=1), cast("Any", SimpleNamespace()))
    began = asyncio.Event()

    async def begin_anew(*_: object) -> None:
        began.set()
        await asyncio.sleep(60)

    monkeypatch.setattr(management, "check_ports_free", lambda _: None)
    monkeypatch.setattr(management, "recreate_cluster", begin_anew)
    at = node.identity.resolve_addresses()
    force = asyncio.create_task(node.manager.force_new_cluster("127.0.0.1", "", at))
    async with asyncio.timeout(5):
        await began.wait()
    force.cancel()
    with pytest.raises(asyncio.CancelledError):
        await force
    assert NodeIdentity(node.identity.config).state.new_raft_id
    assert node.identity.state.raft_id == 1


async def test_interrupted_recreation_of_empty_log_is_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Swarmd must still start if the manager had joined but never received a log."""
    node = Node(NodeConfig(tmp_path, tmp_path / "sock", listen_addr="127.0.0.1"))
    state = StoredState("c1", "n1", raft_id=1, new_raft_id=3)
    node.identity.set_identity(state, cast("Any", SimpleNamespace(to_texts=dict)))
    RaftDisk.create_empty(node.identity.folder.raft)
    started: list[int] = []

    async def start() -> None:
        started.append(node.identity.state.raft_id)

    monkeypatch.setattr(node.manager, "_start_server", start)
    monkeypatch.setattr(node.manager, "start_manager", lambda: None)
    await node.manager.resume_manager()
    assert started == [1]
    assert NodeIdentity(node.identity.config).state.new_raft_id == 0
