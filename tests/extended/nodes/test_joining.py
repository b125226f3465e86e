"""Init, join and leave with taken ports, equal names, damaged files and crashes."""

import contextlib
import json
import os
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from swarm import api
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from tests.support.loopback.daemon_calls import one_line, refused
from tests.support.loopback.daemons import Daemon, Daemons, settled
from tests.support.waiting import until


def test_port_conflict_names_the_process_using_the_port(daemons: Daemons) -> None:
    manager, node = daemons.new().start(), daemons.new().start()
    for port in (2377, 2378):
        with socket.create_server((node.address, port)):
            said = refused(node.init)
            assert f"{node.address}:{port}" in said
            assert f"pid {os.getpid()}" in said
            assert not node.info().node_id
    cluster = manager.init()
    with socket.create_server((node.address, 2377)):
        said = refused(node.join, cluster.manager_token, cluster.join_address)
        assert f"pid {os.getpid()}" in said
        assert len(manager.nodes()) == 1
        # A worker doesn't need the manager ports. After a promotion, it waits until both are free.
        node.join(cluster.worker_token, cluster.join_address)
        until(lambda: settled(manager, 1, 2))
        manager.set_role("n2", manager=True)
        until(lambda: f"pid {os.getpid()}" in node.info().error)
        assert node.info().state == api.LOCAL_NODE_STATE_PENDING
        assert node.info().raft_id == 0
    until(lambda: settled(manager, 2, 2))
    assert not node.info().error


def test_two_nodes_may_have_one_name(daemons: Daemons) -> None:
    """As in Docker, an ambiguous name can't be used to refer to a node."""
    manager = daemons.new("same").start()
    twin = Daemon(daemons.folder, manager.address[:-1] + "2", "same")
    twin.state_dir, twin.socket = daemons.folder / "twin", daemons.folder / "twin.sock"
    twin.log_path = daemons.folder / "twin.log"
    daemons.all.append(twin)
    cluster = manager.init()
    twin.start().join(cluster.worker_token, cluster.join_address)
    assert "ambiguous" in refused(manager.node, "same")
    assert manager.node(twin.info().node_id).node.id == twin.info().node_id


def test_unusable_state_folder_is_rejected(daemons: Daemons) -> None:
    node = daemons.cluster(1)[0]
    second = daemons.new()
    second.state_dir = node.state_dir
    assert "Another swarmd already uses" in one_line(second.refuses_to_start())
    second.state_dir = daemons.folder / "other"
    second.socket = node.socket
    assert "Another process uses" in one_line(second.refuses_to_start())
    assert node.info().node_id
    node.terminate()
    with socket.create_server((node.address, 2378)):
        assert f"pid {os.getpid()}" in one_line(node.refuses_to_start())
    folder = node.state_dir
    for path, said in (
        (folder / "node.json", "is damaged"),
        (folder / "certificates" / "current" / "node.key", "can't be used"),
        (folder / "certificates" / "current" / "node.crt", "can't be used"),
        (folder / "raft" / "key", "key"),
        (next((folder / "raft" / "wal").glob("*0001-*.wal")), "damaged"),
    ):
        with damaged(path):
            assert said in one_line(node.refuses_to_start())
    certificates = folder / "certificates"
    certificates.rename(folder / "away")
    assert "certificate is missing" in one_line(node.refuses_to_start())
    (folder / "away").rename(certificates)
    node.start()
    until(lambda: settled(node, 1, 1))


@contextlib.contextmanager
def damaged(path: Path) -> Iterator[None]:
    with path.open("r+b") as handle:
        head = handle.read(200)
        handle.seek(0)
        handle.write(b"#" * len(head))
    yield
    with path.open("r+b") as handle:
        handle.write(head)


def test_interrupted_join_keeps_node_id_on_retry(daemons: Daemons) -> None:
    manager, node = daemons.new().start(), daemons.new().start()
    cluster = manager.init()
    node.join(cluster.worker_token, cluster.join_address)
    node_id = node.info().node_id
    node.kill()
    # Simulate a crash before the node saved its membership.
    (node.state_dir / "node.json").unlink()
    node.start()
    assert not node.info().node_id
    assert "worker's token" in refused(node.join, cluster.manager_token, cluster.join_address)
    node.join(cluster.worker_token, cluster.join_address)
    assert node.info().node_id == node_id
    assert node.info().role == api.NODE_ROLE_WORKER
    until(lambda: settled(manager, 1, 2))
    manager.set_role(node_id, manager=True)
    until(lambda: settled(manager, 2, 2))
    assert node.info().role == api.NODE_ROLE_MANAGER
    assert json.loads((node.state_dir / "node.json").read_text())["raft_id"]


@pytest.mark.parametrize("role", ["init", "worker", "manager"])
def test_kill_during_init_or_join_leaves_no_partial_state(daemons: Daemons, role: str) -> None:
    """Kill the daemon after increasing delays that span the duration of an init or join."""
    manager = daemons.new().start()
    cluster = manager.init()
    until(lambda: settled(manager, 1, 1))
    token = cluster.worker_token if role == "worker" else cluster.manager_token
    node = daemons.new().start()
    for delay_ms in {"init": (2, 10, 30, 100), "worker": (2, 8, 30), "manager": (4, 15, 60)}[role]:
        kill_after(node, role, token, cluster.join_address, delay_ms / 1e3)
        node.start()
        if not node.info().node_id:
            if role == "init":
                node.init()
            else:
                node.join(token, cluster.join_address)
        if role == "init":
            until(lambda: settled(node, 1, 1))
            node.leave(force=True)
            continue
        managers = 2 if role == "manager" else 1
        until(lambda: settled(manager, managers, 2))  # noqa: B023
        if role == "manager":
            manager.set_role("n2", manager=False)
            until(lambda: node.info().role == api.NODE_ROLE_WORKER)
        node.leave()
        until(lambda: manager.nodes()["n2"].node.status.state == api.NODE_STATE_DOWN)
        manager.remove_node(manager.nodes()["n2"].node.id)
        assert len(manager.nodes()) == 1


def kill_after(node: Daemon, role: str, token: str, address: str, delay_s: float) -> None:
    """Send an init or join request, and kill the daemon `delay_s` seconds later."""
    stub = node.daemon
    if role == "init":
        call = stub.Init.future(api.InitRequest())
    else:
        call = stub.Join.future(api.JoinRequest(token=token, remote_addresses=[address]))
    try:
        call.result(timeout=delay_s)
    except (grpc.FutureTimeoutError, grpc.RpcError):
        pass
    assert node.process is not None
    node.process.send_signal(signal.SIGKILL)
    node.kill()


def test_loaded_image_survives_leave_init_and_join(daemons: Daemons, tmp_path: Path) -> None:
    manager = daemons.cluster(1)[0]
    write_archive(tmp_path / "app.tar", "app:1", [Entry("etc")], {})
    request = api.LoadImageRequest(data=(tmp_path / "app.tar").read_bytes())
    (loaded,) = manager.control.LoadImage(iter([request])).images
    manager.leave(force=True)
    manager.init()
    found = manager.control.GetImage(api.GetImageRequest(reference="app:1", fetch=True))
    assert found.image.id == loaded.id
    assert found.config

    other = daemons.new("other").start()
    other.init()
    tokens = other.tokens()
    manager.leave(force=True)
    manager.join(tokens.manager, tokens.join_addresses[0])
    assert other.control.GetImage(api.GetImageRequest(reference="app:1", fetch=True)).config
