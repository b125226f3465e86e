"""The steps of a move, with real rsync, sandboxes, runtimes and mutual TLS, but without swarmd."""

from __future__ import annotations

import asyncio
import errno
import os
import struct
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.pipe_pb2_grpc import VolumePeerStub
from swarm.api.v1.volume_pb2_grpc import VolumeNodeStub
from swarm.model.limits import PIPES_PER_NODE_MAX
from swarm.security.certificates import Role
from swarm.security.tls import node_channel
from swarm.worker.runtime.builtin_images.demo import DEMO_REFERENCE
from swarm.worker.runtime.driver import LogQuery
from swarm.worker.volumes import pipe
from swarm.worker.volumes.folders import Folders
from swarm.worker.volumes.passes import RSYNC_FLAGS
from swarm.worker.volumes.sandbox import Sandbox
from tests.support.agent.runtimes import make_run
from tests.support.linux.disks import mount_tmpfs
from tests.support.needs import OCI, TRANSFERS, needs
from tests.support.volumes.nodes import TRANSFER, StepNode, StepNodes, send
from tests.support.volumes.odd_files import describe_tree, odd_files

pytestmark = needs(*OCI, *TRANSFERS)

DATA = ["data"]
BOTH = ["data", "wal"]


class Crash(BaseException):
    """Stands for the agent's death, because no code handles it."""


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[StepNodes]:
    made = StepNodes(tmp_path)
    yield made
    await made.close()


@pytest.fixture(params=["oci", "docker"])
async def node(request: pytest.FixtureRequest, nodes: StepNodes) -> StepNode:
    dockerd = request.getfixturevalue("dockerd") if request.param == "docker" else None
    return await nodes.add("node", dockerd=dockerd)


async def stage(node: StepNode, names: list[str], text: str) -> None:
    for folder in (await node.folders.make_staging(TRANSFER, names)).values():
        (folder / "sub").mkdir(parents=True)
        (folder / "file").write_text(text)
        (folder / "sub" / "file").write_text(text)


async def read_volumes(node: StepNode, names: list[str]) -> list[str]:
    return [(await node.folder_of(name) / "file").read_text() for name in names]


async def prepare_task(node: StepNode, task_id: str, script: str, **mount: Any) -> None:
    mounts = [api.Mount(type=api.MOUNT_TYPE_VOLUME, source="data", target="/data", **mount)]
    run = make_run(task_id, task_id, DEMO_REFERENCE, args=("sh", "-c", script), mounts=mounts)
    await node.runtime.prepare(run)


async def run_task(node: StepNode, task_id: str) -> bytes:
    await node.runtime.start(task_id)
    await node.runtime.wait(task_id)
    return b"".join([line.data async for line in node.runtime.logs(task_id, LogQuery())])


async def test_odd_files_arrive_exactly(nodes: StepNodes):
    old, new = await nodes.add("old"), await nodes.add("new")
    data, wal = [await old.create_volume(name) for name in BOTH]
    for name in ("folder/passwd", "full/deep/file", "real/file"):
        (wal / name).parent.mkdir(parents=True)
        (wal / name).write_text(name)
    (wal / "link").symlink_to("real")
    with odd_files(data) as change:
        await asyncio.sleep(2.1)  # A pass trusts only a ctime that is 2 s old.
        assert await send(old, new, BOTH, is_last=False) == ""
        change()
    # These paths change their types.
    (wal / "link").unlink()
    for source, target in (("folder", "link"), ("file", "link/file"), ("full", "file")):
        (wal / source).rename(wal / target)
    (wal / "folder").symlink_to("/etc")
    (wal / "full").write_text("a file")
    assert await send(old, new, BOTH) == ""
    assert await new.run(BOTH, install={}) == ""
    assert describe_tree(await new.folder_of("data")) == describe_tree(data)
    assert describe_tree(await new.folder_of("wal")) == describe_tree(wal)
    assert (await new.folder_of("data") / "sparse").stat().st_blocks < 100


async def test_volume_moves_away_and_back(nodes: StepNodes, node: StepNode):
    other = await nodes.add("other")
    await prepare_task(node, "writer", "echo first > /data/file")
    await run_task(node, "writer")
    for old, new in ((node, other), (other, node)):
        assert await send(old, new, DATA) == ""
        for _ in range(2):
            assert await new.run(DATA, install={"labels": [{"labels": {"a": "b"}}]}) == ""
            assert await old.run(DATA, retire={}) == ""
        assert (await old.list_names(), await new.list_names()) == ([], DATA)
        assert await old.runtime.volumes.list() == []
        assert [(k.volumes, k.has_moved) for k in await old.folders.list_kept()] == [(DATA, True)]
        assert await old.run(DATA, delete_retired={}) == ""
        assert await old.folders.list_kept() == []
        if new is other:
            assert [dict(one.labels) for one in await new.runtime.volumes.list()] == [{"a": "b"}]
    await prepare_task(node, "reader", "cat /data/file")
    assert await run_task(node, "reader") == b"first\n"


async def test_name_of_a_moved_volume_can_be_used_again(node: StepNode):
    await prepare_task(node, "writer", "echo first > /data/file")
    await run_task(node, "writer")
    assert await node.run(DATA, retire={}) == ""
    await prepare_task(node, "reader", "ls /data; echo empty")
    assert await run_task(node, "reader") == b"empty\n"
    assert await node.run(DATA, retire={}) == ""
    assert await node.list_names() == DATA


async def test_nodes_with_one_docker_refuse_a_move(nodes: StepNodes, dockerd: Path):
    old, new = await nodes.add("old", dockerd=dockerd), await nodes.add("new", dockerd=dockerd)
    await old.create_volume("data")
    assert "Both nodes use the same Docker" in await send(old, new, DATA)


async def test_missing_volume_or_copy_is_an_error(nodes: StepNodes, node: StepNode):
    assert "Volume data is missing" in await send(node, await nodes.add("other"), DATA)
    await stage(node, DATA, "new")
    assert "The copy of volume wal is missing" in await node.run(BOTH, install={})
    assert await node.list_names() == []


@pytest.mark.parametrize("subpath", ["", "sub"])
async def test_prepared_task_sees_the_installed_data(node: StepNode, subpath: str):
    (await node.create_volume("data", "old") / "sub").mkdir()
    await prepare_task(node, "reader", "cat /data/file", volume_subpath=subpath)
    await stage(node, DATA, "new")
    assert await node.run(DATA, install={}) == ""
    assert await run_task(node, "reader") == b"new"


def fail_rename(monkeypatch: pytest.MonkeyPatch, number: int, error: BaseException) -> None:
    """Make the rename with this number fail. The first one has the number 0."""
    numbers, rename = iter(range(100)), Path.rename

    def rename_or_fail(path: Path, target: Path) -> Path:
        if next(numbers) == number:
            raise error
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", rename_or_fail)


@pytest.mark.parametrize("number", range(4))
async def test_install_is_finished_after_a_crash(
    node: StepNode, number: int, monkeypatch: pytest.MonkeyPatch
):
    await node.create_volume("data", "old")
    await stage(node, BOTH, "new")
    fail_rename(monkeypatch, number, Crash())
    with pytest.raises(Crash):
        await node.folders.install(api.VolumeStep(transfer_id=TRANSFER, volumes=BOTH))
    await node.folders.delete_transfers(lambda _: True)
    await Folders(node.runtime, node.identity, node.backups).finish_installs()
    assert await read_volumes(node, BOTH) == ["new", "new"]
    assert await node.run(BOTH, install={}) == ""
    (kept,) = await node.folders.list_kept()
    assert await node.run(["wal"], "transfer2", install={"kept_id": kept.id, "sources": DATA}) == ""
    assert await read_volumes(node, BOTH) == ["new", "old"]


@pytest.mark.parametrize("number", range(3))
async def test_failed_install_changes_no_volume(
    node: StepNode, number: int, monkeypatch: pytest.MonkeyPatch
):
    await node.create_volume("data", "old")
    await stage(node, BOTH, "new")
    fail_rename(monkeypatch, number, OSError(errno.EIO, "Input/output error"))
    assert await node.run(BOTH, install={}) == "Input/output error"
    await node.folders.finish_installs()
    assert (await node.list_names(), await read_volumes(node, DATA)) == (DATA, ["old"])
    assert await node.folders.list_kept() == []


@pytest.mark.parametrize("number", range(1, 4))
async def test_revert_is_finished_after_a_crash(
    nodes: StepNodes, number: int, monkeypatch: pytest.MonkeyPatch
):
    node = await nodes.add("node")
    await node.create_volume("data", "old")
    await stage(node, BOTH, "new")
    assert await node.run(BOTH, revert={}) == await node.run(BOTH, install={}) == ""
    fail_rename(monkeypatch, number, Crash())
    with pytest.raises(Crash):
        await node.folders.revert(api.VolumeStep(transfer_id=TRANSFER))
    await node.folders.delete_transfers(lambda _: True)
    await node.folders.finish_installs()
    assert (await node.list_names(), await read_volumes(node, DATA)) == (DATA, ["old"])
    assert (await node.run(BOTH, revert={}), await node.folders.list_kept()) == ("", [])


async def test_revert_returns_a_kept_folder_and_loses_no_data(node: StepNode):
    await node.create_volume("data", "old")
    await stage(node, DATA, "new")
    assert await node.run(DATA, install={}) == ""
    (kept,) = await node.folders.list_kept()
    assert await node.run(DATA, "undo", install={"kept_id": kept.id, "sources": DATA}) == ""
    assert await node.run(DATA, "undo", revert={}) == ""
    assert await node.folders.list_kept() == [kept]
    await node.folders.remove_kept(kept.id)
    assert "can't be put back" in await node.run(DATA, revert={})
    assert await read_volumes(node, DATA) == ["new"]


@pytest.mark.parametrize("number", range(2))
async def test_retire_is_repeated_after_a_crash(
    node: StepNode, number: int, monkeypatch: pytest.MonkeyPatch
):
    for name in BOTH:
        await node.create_volume(name)
    fail_rename(monkeypatch, number, Crash())
    with pytest.raises(Crash):
        await node.folders.retire(api.VolumeStep(transfer_id=TRANSFER, volumes=BOTH))
    assert await node.run(BOTH, retire={}) == ""
    assert await node.list_names() == []
    (kept,) = await node.folders.list_kept()
    assert await node.run(BOTH, "transfer2", install={"kept_id": kept.id, "sources": BOTH}) == ""
    assert (await node.list_names(), await node.folders.list_kept()) == (BOTH, [])


async def test_only_a_user_removes_a_replaced_folder(nodes: StepNodes):
    node, manager = await nodes.add("node"), await nodes.add("manager", Role.MANAGER)
    await node.create_volume("data", "old")
    await stage(node, DATA, "new")
    assert await node.run(DATA, install={}) == ""
    assert await node.run(DATA, delete_retired={}) == ""
    await node.folders.delete_transfers(lambda _: True)
    assert [item.size_bytes > 0 for item in await node.folders.measure_kept()] == [True]
    async with node_channel(node.address.address, node.id, manager.bundle) as channel:
        stub = VolumeNodeStub(channel)
        (kept,) = (await stub.List(api.NodeVolumesRequest())).kept
        answer = await stub.Remove(api.RemoveNodeVolumesRequest(kept_ids=[kept.id, ".."]))
        assert [bool(removal.refusal) for removal in answer.removals] == [False, True]
        assert not (await stub.List(api.NodeVolumesRequest())).kept


async def test_move_ends_before_the_disk_is_full(nodes: StepNodes, tmp_path: Path):
    with mount_tmpfs(tmp_path / "new", "20m") as disk:
        old, new = await nodes.add("old"), await nodes.add("new")
        (await old.create_volume("data") / "large").write_bytes(os.urandom(1 << 20) * 30)
        error = await send(old, new, DATA, is_last=False)
        assert error.startswith("Node new: The node's disk is too full")
        await new.folders.delete_transfers(lambda _: True)
        assert not list(disk.rglob("*large*"))


async def test_sender_names_a_peer_that_is_gone(nodes: StepNodes, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(pipe, "ACCEPT_TIMEOUT_S", 1.0)
    old, new = await nodes.add("old"), await nodes.add("new")
    await old.create_volume("data")
    await new.server.stop()
    assert "Node new can't be reached" in await old.run(DATA, send={"to": new.address})


class RawPipe:
    """A pipe that a hostile node has opened."""

    def __init__(self, caller: StepNode, node: StepNode) -> None:
        self._channel = node_channel(node.address.address, node.id, caller.bundle)
        self._calls: list[Any] = []

    async def open(self, **first: Any) -> grpc.StatusCode:
        self._calls.append(VolumePeerStub(self._channel).Pipe())
        await self._calls[-1].write(api.PipeRequest(**first))
        try:
            await self._calls[-1].read()
        except grpc.aio.AioRpcError as error:
            return error.code()
        return grpc.StatusCode.OK

    async def read_end(self) -> api.PipeEnd:
        while not (response := await self._calls[-1].read()).HasField("end"):
            pass
        return response.end

    async def ask_sftp(self, kind: int, *strings: bytes, tail: bytes = b"") -> bytes:
        """Send an SFTP packet with the id 3, and return the answer without its length."""
        body = struct.pack(">BI", kind, 3)
        body += b"".join(struct.pack(">I", len(one)) + one for one in strings) + tail
        await self._calls[-1].write(api.PipeRequest(data=struct.pack(">I", len(body)) + body))
        return (await self._calls[-1].read()).data[4:]

    async def close(self) -> None:
        await self._channel.close()


async def test_pipe_needs_a_step_that_names_the_caller(nodes: StepNodes):
    node, peer, stranger = [await nodes.add(name) for name in ("node", "peer", "stranger")]
    receiving = node.start(DATA, receive={"peer_node_id": peer.id})
    node.start(serve_repository={"peer_node_id": peer.id, "target_name": "t", "repository": "db"})
    own, foreign = RawPipe(peer, node), RawPipe(stranger, node)
    for caller, first in (
        (foreign, {"rsync": {"transfer_id": TRANSFER}}),
        (foreign, {"repository": {"target_name": "t", "repository": "db"}}),
        (own, {"rsync": {"transfer_id": "another"}}),
        (own, {"rsync": {"transfer_id": TRANSFER, "is_last": True}}),
        (own, {"repository": {"target_name": "t", "repository": "db/../other"}}),
        (own, {"data": b"x"}),
    ):
        assert await caller.open(**first) == grpc.StatusCode.NOT_FOUND
    for _ in range(PIPES_PER_NODE_MAX):
        assert await own.open(rsync={"transfer_id": TRANSFER}) == grpc.StatusCode.OK
    await node.cancel(receiving)
    assert (await own.read_end()).error == "The transfer has ended there."
    assert await own.open(rsync={"transfer_id": TRANSFER}) == grpc.StatusCode.RESOURCE_EXHAUSTED
    await own.close()
    own = RawPipe(peer, node)
    assert await own.open(rsync={"transfer_id": TRANSFER}) != grpc.StatusCode.OK
    await own.close()
    await foreign.close()


async def test_sftp_reaches_only_its_repository(nodes: StepNodes):
    node, manager = await nodes.add("node"), await nodes.add("manager", Role.MANAGER)
    raw = RawPipe(manager, node)
    await raw.open(repository={"target_name": "..", "repository": "volumes"})
    assert "is not a valid name" in (await raw.read_end()).error
    (node.backups / "t" / "other").mkdir(parents=True)
    await raw.open(repository={"target_name": "t", "repository": "db"})
    init, mkdir, stat, symlink, attributes, success = 1, 14, 17, 20, 105, bytes(4)
    await raw.ask_sftp(init)
    assert (await raw.ask_sftp(stat, b"/repository"))[0] == attributes
    for path in (b"/repository/../other", b"/etc/shadow", bytes(node.backups)):
        assert (await raw.ask_sftp(stat, path))[0] != attributes
    assert (await raw.ask_sftp(mkdir, b"/repository/a", tail=bytes(4)))[5:9] == success
    assert (await raw.ask_sftp(mkdir, b"/repository/../a", tail=bytes(4)))[5:9] != success
    assert (await raw.ask_sftp(symlink, b"/etc", b"/repository/link"))[5:9] != success
    # A former manager loses its open pipe, and gets no other.
    node.guard.trust_managers([])
    with pytest.raises(grpc.aio.AioRpcError):
        await raw.read_end()
    assert await raw.open(repository={"target_name": "t"}) == grpc.StatusCode.NOT_FOUND
    await raw.close()


async def test_rsync_of_a_peer_reaches_only_the_staging_folders(nodes: StepNodes, tmp_path: Path):
    node, peer = await nodes.add("node"), await nodes.add("peer")
    node.start(DATA, receive={"peer_node_id": peer.id})
    (forged := tmp_path / "forged").mkdir()
    (forged / "data").symlink_to("/etc")
    (forged / "planted").touch()
    requests = {"mirror": api.PipeRequest(rsync={"transfer_id": TRANSFER})}
    async with pipe.open_pipes(peer.bundle, node.address, tmp_path, requests) as pipes:
        shell = " ".join(f'"{word}"' for word in pipes.command("mirror"))
        command = ["rsync", *RSYNC_FLAGS, f"--rsh={shell}", "/forged/", "node:/volumes/../.."]
        await Sandbox({"/forged": forged, **pipes.read_only}).run(command)
        assert not await pipes.wait()
    staging = (await node.folders.make_staging(TRANSFER, DATA))["data"]
    assert not staging.is_symlink()
    assert not list((tmp_path / "node").rglob("planted"))


@pytest.mark.parametrize("is_folder", [False, True])
async def test_local_copy_is_exact(node: StepNode, tmp_path: Path, is_folder: bool) -> None:
    if is_folder:
        source, original = str(tmp_path / "link"), tmp_path / "folder"
        original.mkdir()
        (tmp_path / "link").symlink_to(original)
    else:
        source, original = "data", await node.create_volume("data")
    with odd_files(original) as change:
        assert await node.run([source, "new"], copy={}) == ""
        change()
        before = describe_tree(original)
        assert await node.run([source, "new"], copy={"is_last": True}) == ""
        assert await node.run(["new"], install={}) == ""
        assert describe_tree(await node.folder_of("new")) == describe_tree(original) == before
    assert "has a volume new already" in await node.run([source, "new"], "again", copy={})


async def test_local_copy_refuses_unsafe_folders(node: StepNode, tmp_path: Path) -> None:
    async def copy(folder: Path) -> str:
        return await node.run([str(folder), "new"], copy={})

    (tmp_path / "root").symlink_to("/")
    node.backups.mkdir(parents=True)
    for folder in (tmp_path / "root", tmp_path, node.backups):
        assert "has files of" in await copy(folder)
    for folder in (tmp_path / "missing", Path("/proc"), Path("/etc/passwd")):
        assert "is not a folder on the node's own disk" in await copy(folder)
    data = await node.create_volume("data")
    (data / "etc").symlink_to("/etc")
    for folder in (data, data / "etc"):
        assert "Copy that volume by its name" in await copy(folder)
    (data / "part").mkdir()
    assert await copy(data / "part") == ""
    await prepare_task(node, "writer", "true")
    assert "which is in use" in await copy(data / "part")
