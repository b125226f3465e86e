"""Tests for init, join and leave on real daemons, including their error messages."""

import subprocess
import sys

from swarm import api
from tests.support.loopback.daemon_calls import one_line, refused
from tests.support.loopback.daemons import Daemons, settled
from tests.support.waiting import until


def test_failed_join_reports_the_reason(daemons: Daemons) -> None:
    manager, joiner, stranger = (daemons.new().start() for _ in range(3))
    cluster = manager.init()
    other = stranger.init()
    there = cluster.join_address
    nobody = there.replace(".1:", ".99:")
    assert "not valid" in refused(joiner.join, cluster.worker_token[:-5] + "aaaaa", there)
    assert "SWMTKN" in refused(joiner.join, "SWMTKN-nonsense", there)
    assert "doesn't belong to this cluster" in refused(joiner.join, other.worker_token, there)
    assert "can't be reached" in refused(joiner.join, cluster.worker_token, nobody)
    assert "port must be" in refused(joiner.join, cluster.worker_token, "127.0.0.1:x")
    assert "as HOST[:PORT]" in refused(joiner.join, cluster.worker_token)
    elsewhere = api.JoinRequest(
        token=cluster.worker_token, remote_addresses=[there], listen_address="192.0.2.1"
    )
    assert "not an address of this machine" in refused(joiner.daemon.Join, elsewhere, timeout=20)
    node_port = there.replace("2377", "2378")
    assert "not the address of a manager" in refused(joiner.join, cluster.worker_token, node_port)
    assert "not part of a swarm" in refused(joiner.leave)
    assert joiner.info().state == api.LOCAL_NODE_STATE_INACTIVE
    assert len(manager.nodes()) == 1
    rotated = manager.tokens(rotate_worker=True)
    assert "may have been replaced" in refused(joiner.join, cluster.worker_token, there)
    # Joining succeeds if at least one of the given addresses is reachable.
    joiner.join(rotated.worker, nobody, there)
    assert "already part of a swarm" in refused(joiner.join, rotated.worker, there)
    assert "already part of a swarm" in refused(joiner.init)
    late = daemons.new().start()
    assert "can't be reached" in refused(late.join, rotated.worker, joiner.address)
    assert "not a swarm manager" in refused(joiner.nodes)
    assert "not a swarm manager" in refused(late.nodes)


def test_a_worker_leaves_is_removed_and_joins_again(daemons: Daemons) -> None:
    manager, worker = daemons.cluster(1, 1, detects_failures=True)
    tokens = manager.tokens()
    assert "not down" in refused(manager.remove_node, "n2")
    worker.leave()
    assert worker.info().state == api.LOCAL_NODE_STATE_INACTIVE
    until(lambda: manager.nodes()["n2"].node.status.state == api.NODE_STATE_DOWN)
    manager.remove_node("n2")
    worker.join(tokens.worker, tokens.join_addresses[0])
    until(lambda: settled(manager, 1, 2))
    # A node that is removed while running reports this, and recovers with `leave --force`.
    manager.remove_node("n2", force=True)
    until(lambda: "removed from the swarm" in worker.info().error)
    assert worker.info().state == api.LOCAL_NODE_STATE_ERROR
    worker.kill()
    worker.start()
    until(lambda: "removed from the swarm" in worker.info().error)
    worker.leave(force=True)
    worker.join(tokens.worker, tokens.join_addresses[0])
    until(lambda: settled(manager, 1, 2))


def test_manager_can_leave_only_with_force(daemons: Daemons) -> None:
    manager = daemons.cluster(1)[0]
    assert "--force" in refused(manager.leave)
    assert manager.nodes()
    manager.leave(force=True)
    assert manager.info().state == api.LOCAL_NODE_STATE_INACTIVE
    again = manager.init()
    assert again.node_id == manager.info().node_id
    assert list(manager.nodes()) == ["n1"]


def test_invalid_settings_are_rejected(daemons: Daemons) -> None:
    file = daemons.folder / "swarmd.toml"
    for content, said in (
        ('cpus = "many"', "cpus"),
        ("label = 'a=b'", "label"),
        ("nonsense = 1", "nonsense"),
        ("[", "swarmd.toml"),
        ("listen-addr = '1.2.3.4:nope'", "listen-addr"),
    ):
        file.write_text(content)
        process = run_swarmd("--config", str(file))
        assert process.returncode == 125
        assert said in one_line(process.stderr)
    for flags in (["--runtime", "podman"], ["--log-level", "loud"], ["--election-ticks", "1"]):
        process = run_swarmd("--state-dir", str(daemons.folder / "s"), *flags)
        assert process.returncode == 125
        assert flags[0][2:] in one_line(process.stderr)
    process = run_swarmd("--no-such-flag")
    assert process.returncode == 125
    assert "no-such-flag" in one_line(process.stderr)
    blocked = daemons.folder / "file"
    blocked.write_text("")
    process = run_swarmd("--state-dir", str(blocked / "s"))
    assert process.returncode == 1
    assert str(blocked) in one_line(process.stderr)
    process = run_swarmd("--state-dir", str(blocked))
    assert process.returncode == 1
    assert "is not a folder" in one_line(process.stderr)
    long = daemons.folder / ("x" * 120)
    process = run_swarmd("--state-dir", str(daemons.folder / "s"), "--socket", str(long))
    assert process.returncode == 1
    assert "too long" in one_line(process.stderr)
    process = run_swarmd("--state-dir", str(daemons.folder / "s"), "--socket", str(blocked))
    assert process.returncode == 1
    assert "not a socket" in one_line(process.stderr)
    assert blocked.exists()


def run_swarmd(*flags: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        [sys.executable, "-m", "swarm.node.main", *flags],
        capture_output=True,
        text=True,
        timeout=20,
        check=False,
    )
