"""Recoveries that are interrupted, or that meet a damaged or an old disk."""

import shutil

from tests.support.loopback.daemon_calls import swarmctl
from tests.support.loopback.daemons import Daemons, follower_of, leader_of, settled
from tests.support.waiting import until


def test_interrupted_force_new_cluster_resumes_on_start(daemons: Daemons) -> None:
    managers = daemons.cluster(2)
    survivor, other = managers
    survivor.create_service("web", 2)
    until(lambda: len(survivor.running()) == 2)
    other.stop_hard()
    old = survivor.info().raft_id
    survivor.kill()
    # Simulate a crash after the recovery was requested but before the log was rewritten.
    path = survivor.state_dir / "node.json"
    text = path.read_text()
    assert '"new_raft_id": 0' in text
    path.write_text(text.replace('"new_raft_id": 0', '"new_raft_id": 77'))
    survivor.start()
    assert survivor.info().raft_id == 77 != old
    until(lambda: survivor.info().leader_raft_id == 77)
    # Simulate a crash between rewriting the log and saving node.json. No step may run twice.
    survivor.kill()
    text = path.read_text()
    path.write_text(text.replace('"new_raft_id": 0', '"new_raft_id": 77'))
    snapshots = sorted((survivor.state_dir / "raft" / "snapshots").glob("*.snap"))
    survivor.start()
    assert sorted((survivor.state_dir / "raft" / "snapshots").glob("*.snap")) == snapshots
    until(lambda: survivor.info().leader_raft_id == 77)
    until(lambda: len(survivor.running()) == 2)
    # A single manager can force a new cluster again to change its address.
    swarmctl(survivor, "init", "--force-new-cluster", "--advertise-addr", other.address)
    assert survivor.info().node_address == other.address
    assert survivor.tokens().join_addresses == [f"{other.address}:2377"]


def test_damaged_log_error_has_a_working_recovery_hint(daemons: Daemons) -> None:
    managers = daemons.cluster(3)
    damaged = follower_of(managers)
    rest = [one for one in managers if one is not damaged]
    old = damaged.info().raft_id
    damaged.kill()
    log = max((damaged.state_dir / "raft" / "wal").glob("*.wal"))
    data = bytearray(log.read_bytes())
    data[len(data.rstrip(b"\0")) // 2] ^= 1
    log.write_bytes(data)
    said = damaged.refuses_to_start()
    assert f"{log} is damaged at byte " in said
    for way in ("node demote", "--force-new-cluster", "cluster restore"):
        assert way in said
    (damaged.state_dir / "raft").rename(damaged.state_dir / "raft.damaged")
    damaged.start()
    rest[0].set_role(damaged.name, manager=False)
    until(lambda: not damaged.info().error)
    rest[0].set_role(damaged.name, manager=True)
    until(lambda: settled(rest[0], 3, 3))
    assert damaged.info().raft_id not in (0, old)


def test_old_disk_does_not_revive_a_removed_member(daemons: Daemons) -> None:
    """Simulate rolling a machine back to a snapshot from before its Raft member was removed."""
    managers = daemons.cluster(3)
    node = follower_of(managers)
    rest = [one for one in managers if one is not node]
    old = node.info().raft_id
    node.terminate()
    past = daemons.folder / "past"
    past.mkdir()
    shutil.copy(node.state_dir / "node.json", past)
    shutil.copytree(node.state_dir / "raft", past / "raft")
    node.start()
    rest[0].set_role(node.name, manager=False)
    until(lambda: not node.info().raft_id)
    rest[0].set_role(node.name, manager=True)
    until(lambda: settled(rest[0], 3, 3))
    newer = node.info().raft_id
    assert newer not in (0, old)

    node.terminate()
    shutil.copy(past / "node.json", node.state_dir)
    shutil.rmtree(node.state_dir / "raft")
    shutil.copytree(past / "raft", node.state_dir / "raft")
    node.start()

    until(lambda: node.info().raft_id not in (0, old, newer))
    assert "this manager was removed from the cluster" in node.log()
    until(lambda: settled(rest[0], 3, 3))
    leader = leader_of(managers)
    leader.create_service("web", 1)
    until(lambda: leader.running())
