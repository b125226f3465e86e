"""Tests for recovering a cluster from one manager's log or from a backup."""

import asyncio
import secrets
import shutil
import subprocess
import sys
from pathlib import Path

import grpc
import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.control_pb2_grpc import ControlStub
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import manager_channel
from tests.support.loopback.cluster import Cluster
from tests.support.loopback.daemon_calls import swarmctl, try_swarmctl
from tests.support.loopback.daemons import Daemon, Daemons, follower_of, leader_of
from tests.support.waiting import WAIT_S, until

_CERTIFICATE_FILES = ("node.key", "node.crt", "root.crt")
PASSPHRASE = "correct horse battery"


def passphrase_file(folder: Path, text: str = PASSPHRASE) -> str:
    path = folder / f"passphrase-{secrets.token_hex(4)}"
    path.write_text(text + "\n")
    return str(path)


def processes(nodes: list[Daemon]) -> dict[str, int]:
    return {task: pid for node in nodes for task, pid in node.task_pids().items()}


def states(manager: Daemon) -> dict[str, int]:
    return {name: view.node.status.state for name, view in manager.nodes().items()}


def test_force_new_cluster_recovers_from_lost_quorum(
    daemons: Daemons,
) -> None:
    *managers, worker = daemons.cluster(3, 1, detects_failures=True)
    survivor = follower_of(managers)
    lost = [one for one in managers if one is not survivor]
    service = survivor.create_service("web", 8)
    until(lambda: len(survivor.running()) == 8)
    until(lambda: worker.task_pids())
    assert "Most managers are still working" in swarmctl(
        survivor, "init", "--force-new-cluster", fails=True
    )
    assert "worker" in swarmctl(worker, "init", "--force-new-cluster", fails=True)
    before, kept = survivor.info(), worker.task_pids()
    lost[0].kill()
    # This rotation waits for the dead manager, until the new cluster ends its membership.
    swarmctl(survivor, "swarm", "ca", "--rotate", "--detach")
    lost[1].kill()
    until(lambda: not survivor.info().leader_raft_id)
    assert "can't be used with" in swarmctl(
        survivor, "init", "--force-new-cluster", "--task-history-limit", "3", fails=True
    )

    exit_code, said = try_swarmctl(survivor, "init", "--force-new-cluster")

    assert exit_code == 0
    assert "Keep the old managers switched off" in said
    assert "is now a manager" in said
    assert "swarm join --token SWMTKN-1-" in said
    after = survivor.info()
    assert after.cluster_id == before.cluster_id
    assert after.node_id == before.node_id
    assert after.raft_id not in (0, before.raft_id)
    assert after.leader_raft_id == after.raft_id
    # The lost managers are listed as down. The worker reconnects by itself, and its containers
    # never stopped.
    until(lambda: states(survivor)[worker.name] == api.NODE_STATE_READY)
    until(lambda: all(states(survivor)[one.name] == api.NODE_STATE_DOWN for one in lost))
    until(lambda: len(survivor.running()) == 8)
    assert worker.task_pids() == worker.task_pids() | kept
    assert [n for n, v in survivor.nodes().items() if v.HasField("manager")] == [survivor.name]
    assert any(task.service_id == service for task in survivor.tasks())
    survivor.create_service("new", 1)
    until(
        lambda: '"RootRotationInProgress":false' in swarmctl(survivor, "info", "--format", "json")
    )

    # The two old managers could form a quorum, so they must learn of the new cluster before they
    # elect a leader.
    for one in lost:
        one.launch()
    for one in lost:
        one.ready()
    for one in lost:
        until(lambda one=one: one.info().state == api.LOCAL_NODE_STATE_ERROR)
        assert not one.info().leader_raft_id
        assert "recreated without this manager" in one.info().error
        assert "leave --force" in one.info().error
        assert (one.state_dir / "raft" / "wal").is_dir(), "its log may be wanted yet"
        assert "not a swarm manager" in swarmctl(one, "service", "ls", fails=True)
    assert survivor.info().leader_raft_id == after.raft_id
    # An old manager remembers across restarts that it was superseded.
    lost[0].terminate()
    lost[0].start()
    assert "recreated" in lost[0].info().error

    # Leaving and rejoining works as the error advises. The alternative keeps the node's ID.
    lost[0].leave(force=True)
    lost[0].join(survivor.tokens().manager, f"{survivor.address}:2377")
    survivor.set_role(lost[1].name, manager=False)
    until(lambda: not lost[1].info().error)
    survivor.set_role(lost[1].name, manager=True)
    until(lambda: sum(v.HasField("manager") for v in survivor.nodes().values()) == 3)
    until(lambda: len({one.info().leader_raft_id for one in managers} - {0}) == 1)
    leader = leader_of(managers)
    leader.create_service("last", 1)
    until(lambda: len(survivor.running()) == 10)
    until(lambda: set(processes([*managers, worker])) == survivor.running())


def test_restore_creates_cluster_that_old_nodes_rejoin(daemons: Daemons) -> None:
    manager, follower, worker = daemons.cluster(2, 1, detects_failures=True)
    manager.create_service("web", 6)
    until(lambda: len(manager.running()) == 6)
    until(lambda: worker.task_pids())
    swarmctl(manager, "user", "create", "anna", "--role", "admin")
    swarmctl(manager, "swarm", "ca", "--rotate")
    tokens = manager.tokens()
    secret = passphrase_file(daemons.folder)
    backup = daemons.folder / "swarm.backup"
    by = follower_of([manager, follower])
    said = swarmctl(by, "cluster", "backup", "--password-file", secret, str(backup))
    assert str(backup) in said
    assert backup.stat().st_mode & 0o777 == 0o600
    content = backup.read_bytes()
    assert b"PRIVATE KEY" not in content
    assert b"SWMTKN" not in content
    assert not list(daemons.folder.glob(".*.tmp"))
    assert "Use at least 12" in swarmctl(
        by, "cluster", "backup", "--password-file", passphrase_file(daemons.folder, "short"),
        str(backup), fails=True,
    )  # fmt: skip
    assert backup.read_bytes() == content
    # Make changes after the backup, which the restored cluster won't know about.
    later = manager.create_service("later", 2)
    until(lambda: len(manager.running()) == 8)
    doomed = {task.id for task in manager.tasks() if task.service_id == later}
    old = manager.info()
    for one in (manager, follower):
        one.stop_hard()
    shutil.rmtree(manager.state_dir)

    restored = Daemon(daemons.folder, manager.address, "restored")
    daemons.all.append(restored)
    restored.start()
    wrong = passphrase_file(daemons.folder, PASSPHRASE + "!")
    assert "password is wrong" in swarmctl(
        restored, "cluster", "restore", "--password-file", wrong, str(backup), fails=True
    )
    damaged = daemons.folder / "damaged"
    damages = {
        content[: len(content) - 1]: "incomplete",
        content[:60] + bytes([content[60] ^ 1]) + content[61:]: "changed or moved",
        content[:8] + b"\x07" + content[9:]: "newer swarmd",
        b"PK" + content: "not a backup",
        content + b"x": "after its end",
    }
    for data, word in damages.items():
        damaged.write_bytes(data)
        said = swarmctl(
            restored, "cluster", "restore", "--password-file", secret, str(damaged), fails=True
        )
        assert word in said
        assert restored.info().state == api.LOCAL_NODE_STATE_INACTIVE
        assert not (restored.state_dir / "raft").exists()

    said = swarmctl(restored, "cluster", "restore", "--password-file", secret, str(backup))

    assert "1 service," in said
    assert "(anna)" in said
    again = ("cluster", "restore", "--password-file", secret, str(backup))
    assert "already restored" in swarmctl(restored, *again)
    assert "already part of a swarm" in swarmctl(restored, *again, "--rehearse", fails=True)
    info = restored.info()
    assert info.cluster_id == old.cluster_id
    assert info.node_id not in (old.node_id, "")
    assert info.raft_id not in (old.raft_id, 0)
    assert restored.tokens().worker == tokens.worker
    assert restored.tokens().manager == tokens.manager
    # The worker has seen newer state than the backup has. When it reconnects, known tasks keep
    # running, unknown ones stop, and none runs twice.
    until(lambda: states(restored)[worker.name] == api.NODE_STATE_READY)
    until(lambda: states(restored)[manager.name] == api.NODE_STATE_DOWN)
    until(lambda: len(restored.running()) == 6)
    until(lambda: set(processes([restored, worker])) == restored.running())
    assert not doomed & set(worker.task_pids())
    # A manager of the old cluster that comes back is told that it was superseded.
    follower.start()
    until(lambda: "recreated without this manager" in follower.info().error)
    restored.create_service("more", 1)
    until(lambda: len(restored.running()) == 7)
    # The join tokens and root CA were restored, so a new node can join as usual.
    fresh = daemons.new("fresh")
    fresh.start()
    fresh.join(tokens.worker, f"{restored.address}:2377")
    until(lambda: states(restored)["fresh"] == api.NODE_STATE_READY)


@pytest.fixture
def backup_words(tmp_path: Path) -> list[str]:
    """Return the words of swarmctl that back up a cluster, without the target."""
    return ["cluster", "backup", "--password-file", passphrase_file(tmp_path)]


def test_backup_goes_to_stdout_or_says_why_it_fails(
    cluster: Cluster, backup_words: list[str], tmp_path: Path
) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "swarm.cli", *backup_words, "-"],
        env=cluster.environment(), stdin=subprocess.DEVNULL, capture_output=True, timeout=60,
        check=True,
    )  # fmt: skip
    assert done.stdout.startswith(b"SWARMBAK\x01")
    assert not done.stderr
    target = str(tmp_path / "nowhere" / "b")
    for words, reason in (
        (backup_words, "cannot write"),
        (["cluster", "backup"], "can't be typed here"),
    ):
        failed = cluster.run(*words, target)
        assert failed.returncode != 0
        (line,) = failed.stderr.splitlines()
        assert reason in line


def test_the_backup_method_is_for_users_and_not_for_nodes(cluster: Cluster) -> None:
    """The backup RPC rejects both worker and manager certificates."""
    for node in cluster.read_record().nodes:
        folder = node.state_dir / "certificates"
        bundle = NodeBundle(*((folder / name).read_bytes() for name in _CERTIFICATE_FILES))

        async def backup(bundle: NodeBundle = bundle) -> None:
            async with manager_channel(f"{cluster.address('manager-1')}:2378", bundle) as channel:
                async for _ in ControlStub(channel).Backup(
                    api.BackupRequest(passphrase=PASSPHRASE), timeout=WAIT_S
                ):
                    raise AssertionError("it was answered")

        with pytest.raises(grpc.aio.AioRpcError) as caught:
            asyncio.run(backup())
        assert caught.value.code() is grpc.StatusCode.PERMISSION_DENIED


def test_backup_on_full_disk_keeps_the_older_backup(
    cluster: Cluster, backup_words: list[str], tmp_path: Path
) -> None:
    """A file size limit simulates a full disk."""
    target = tmp_path / "swarm.backup"
    target.write_bytes(b"the older one")
    done = subprocess.run(
        ["prlimit", "--fsize=1000", sys.executable, "-m", "swarm.cli", *backup_words, str(target)],
        env=cluster.environment(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 1
    assert "The old file is unchanged" in done.stderr
    assert done.stderr.count("\n") == 1
    assert target.read_bytes() == b"the older one"
    assert not list(tmp_path.glob(".*.tmp"))
