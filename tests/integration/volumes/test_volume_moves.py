"""Generations, moves and imports, with real rsync, runtimes and mutual TLS, but no swarmd."""

from __future__ import annotations

import asyncio
import io
import os
import struct
import subprocess
import tarfile
import threading
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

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
from swarm.worker.runtime.driver import RuntimeRefused, RunVolume
from swarm.worker.volumes import stalls
from swarm.worker.volumes.activation import store_manifest
from swarm.worker.volumes.copying import pipe
from swarm.worker.volumes.copying.passes import RSYNC_FLAGS
from swarm.worker.volumes.outcome import StepFailed
from swarm.worker.volumes.sandbox import Sandbox
from tests.support.agent.runtimes import make_run
from tests.support.linux.disks import mount_tmpfs
from tests.support.needs import OCI, TRANSFERS, needs
from tests.support.volumes.nodes import TRANSFER, StepNode, StepNodes, mount_volume, send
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


async def test_odd_files_arrive_exactly(nodes: StepNodes):
    old, new = await nodes.add("old"), await nodes.add("new")
    data, wal = [old.create_volume(name) for name in BOTH]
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
    await new.activate_next(BOTH)
    assert describe_tree(new.folder_of("data")) == describe_tree(data)
    assert describe_tree(new.folder_of("wal")) == describe_tree(wal)
    assert (new.folder_of("data") / "sparse").stat().st_blocks < 100


async def test_volume_moves_away_and_back(nodes: StepNodes, node: StepNode, request: Any):
    is_docker = node.runtime.name == "docker"
    other = await nodes.add(
        "other", dockerd=request.getfixturevalue("dockerd") if is_docker else None
    )
    await node.run_task("first", "echo first > /data/file", mount_volume())
    for number, (old, new) in enumerate([(node, other), (other, node)]):
        assert await send(old, new, DATA) == ""
        await new.activate_next(DATA)
        said = await new.run_task(f"t{number}", "cat /data/file; echo >>/data/file", mount_volume())
        assert said == b"first\n" + b"\n" * number
    assert (node.store.data_of("g1", "data") / "file").read_text() == "first\n"
    assert await node.runtime.volumes.list() == []


async def test_only_a_created_volume_must_exist(nodes: StepNodes):
    old, new = await nodes.add("old"), await nodes.add("new")
    assert "volume data is missing" in await send(old, new, DATA)
    old.dataset.volumes.add(name="data")
    assert await send(old, new, DATA) == ""


async def test_task_never_starts_empty_next_to_data(node: StepNode):
    writer = make_run(
        "writer", "writer", DEMO_REFERENCE, args=("touch", "/data/f"), mounts=[mount_volume()]
    )
    await node.runtime.prepare(writer)
    await node.runtime.start("writer")
    await node.runtime.wait("writer")
    await node.runtime.remove("writer")
    node.runtime.volumes._cluster_id = "another"
    try:
        with pytest.raises(RuntimeRefused, match="volume create --from"):
            await node.prepare_task("task", "true", mount_volume())
        assert await node.run(DATA, import_files={"source": "data", "is_last": True}) == ""
        await node.activate_next(DATA)
        assert await node.run_task("task", "ls /data", mount_volume()) == b"f\n"
    finally:
        node.runtime.volumes._cluster_id = "cluster"
    missing = make_run("t", "t", "", volumes=(RunVolume("wal", "", "g2", must_exist=True),))
    with pytest.raises(RuntimeRefused, match="had data on this node"):
        await node.inventory.provide_folders(missing)


@pytest.mark.parametrize("subpath", ["", "sub"])
async def test_each_task_sees_its_own_generation(node: StepNode, subpath: str):
    for text in ("old", "new"):
        folder = node.store.make_entry(node.next_id, "data") / subpath
        folder.mkdir(parents=True)
        (folder / "file").write_text(text)
        await node.activate_next(DATA)
        mount = mount_volume(volume_subpath=subpath)
        assert await node.run_task(text, "cat /data/file", mount) == text.encode()
    await node.runtime.remove("new")
    assert (node.folder_of("data") / subpath / "file").read_text() == "new"


def fail_rename(monkeypatch: pytest.MonkeyPatch, number: int, error: BaseException) -> None:
    """Make the rename with this number fail. The first one has the number 0."""
    numbers, rename = iter(range(100)), Path.rename

    def rename_or_fail(path: Path, target: Path) -> Path:
        if next(numbers) == number:
            raise error
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", rename_or_fail)


@pytest.mark.parametrize("number", range(4))
@pytest.mark.parametrize("is_mount_point", [False, True])
async def test_activation_is_finished_after_a_crash(
    nodes: StepNodes, tmp_path: Path, number: int, is_mount_point: bool, monkeypatch: Any
):
    def read_files() -> list[str]:
        return [(one / "file").read_text() for one in (*map(node.folder_of, BOTH), folder)]

    node = await nodes.add("node")
    with mount_tmpfs(tmp_path / "disk", "20m") as disk:
        (folder := disk if is_mount_point else disk / "folder").mkdir(exist_ok=True)
        (folder / "file").write_text("old")
        for name in BOTH:
            node.create_volume(name, "old")
        node.dataset.volumes.add(name=str(folder))
        await store_manifest(node.store, node.dataset)
        replaced = ["data", str(folder)]
        for name, near in zip(replaced, (None, folder), strict=True):
            (copy := node.store.make_entry("g2", name, near)).mkdir()
            (copy / "file").write_text("new")
        # A mount point needs one rename less.
        fail_rename(monkeypatch, min(number, 3 - is_mount_point), Crash())
        with pytest.raises(Crash):
            await store_manifest(node.store, node.plan_next(replaced))
        await node.activate_next(replaced)
        assert read_files() == ["new", "old", "new"]
        found = node.store.list_generations()
        assert (found["g1"].volumes, found["g2"].volumes) == ({*replaced}, {*BOTH})

        assert await node.run(DATA, check={"source_id": "g1"}) == ""
        await node.activate_next(replaced, "g1")
        assert read_files() == ["old"] * 3
        assert "no longer has volume data" in await node.run(DATA, check={"source_id": "g1"})
        assert "no generation g9" in await node.run(DATA, check={"source_id": "g9"})
        assert await node.store.remove("g2")
        assert not [*disk.glob(".swarm*")]


async def test_folder_on_a_new_node_is_kept_too(nodes: StepNodes, tmp_path: Path):
    node, folder = await nodes.add("node"), tmp_path / "folder"
    (folder / "theirs").mkdir(parents=True)
    node.store.make_entry("g2", str(folder), folder).mkdir()
    await store_manifest(node.store, node.plan_next([str(folder)]))
    ((key, kept),) = (pair for pair in node.store.list_generations().items() if pair[0] != "g2")
    assert kept.manifest is not None
    assert kept.manifest.generation.is_retired
    assert (node.store.data_of(key, str(folder)) / "theirs").exists()
    assert not (folder / "theirs").exists()


async def test_docker_deletes_files_that_swarmd_may_not(nodes: StepNodes, dockerd: Path):
    node = await nodes.add("node", dockerd=dockerd)
    node.create_volume("data")
    await node.runtime.volumes.delete_folder(node.store.folder_of("g1"))
    assert not [*node.store.root.iterdir()]


async def test_damaged_manifest_is_not_unfinished_work(nodes: StepNodes):
    node = await nodes.add("node")
    await store_manifest(node.store, node.dataset)
    (node.store.folder_of("g1") / ".manifest").write_bytes(b"\xff")
    assert node.store.list_generations() == {}


async def test_user_lists_measures_and_removes_data(nodes: StepNodes):
    node, manager = await nodes.add("node"), await nodes.add("manager", Role.MANAGER)
    os.utime(node.create_volume("data", "old") / "file", ns=(0, 123))
    node.create_volume("wal")
    await node.activate_next(DATA)
    _, (item,) = node.inventory.measure_space()
    assert (item.name, item.size_bytes > 0) == ("data (generation g1)", True)
    async with node_channel(node.address.address, node.id, manager.bundle) as channel:
        stub = VolumeNodeStub(channel)
        (volume,) = (await stub.List(api.NodeVolumesRequest())).volumes
        assert (volume.name, volume.generation_id) == ("wal", "g2")
        (view,) = (await stub.Measure(api.NodeGenerationsRequest(ids=["g1"]))).generations
        assert (view.volumes, view.written_at_ns, view.size_bytes) == (DATA, 123, item.size_bytes)
        places = [("g1", ""), ("g2", "wal"), ("g2", ""), ("..", ""), ("g2", "..")]
        volumes = [api.VolumePlace(generation_id=key, name=name) for key, name in places]
        answer = await stub.Remove(api.RemoveNodeVolumesRequest(volumes=volumes))
        assert [bool(one.refusal) for one in answer.removals] == [False, False, True, True, True]
    assert [(key, one.volumes) for key, one in node.store.list_generations().items()] == [
        ("g2", set())
    ]
    assert not [*node.store.root.glob(".tmp*")]


async def test_removal_answers_before_a_slow_deletion_ends(nodes: StepNodes, monkeypatch):
    node, may_delete = await nodes.add("node"), threading.Event()
    data = node.create_volume("data")
    monkeypatch.setattr("swarm.worker.volumes.inventory._DELETE_WAIT_S", 0.01)
    monkeypatch.setattr("swarm.worker.volumes.store.tree_bytes", lambda _: may_delete.wait(10))
    assert await node.inventory.remove(api.VolumePlace(generation_id="g1", name="data")) is None
    assert not data.exists()
    may_delete.set()
    await node.store.remove("g1")  # Deletions run in order.
    assert not [*node.store.root.glob(".tmp*")]


async def test_move_ends_before_the_disk_is_full(nodes: StepNodes, tmp_path: Path):
    with mount_tmpfs(tmp_path / "new", "20m") as disk:
        old, new = await nodes.add("old"), await nodes.add("new")
        (old.create_volume("data") / "large").write_bytes(os.urandom(1 << 20) * 30)
        error = await send(old, new, DATA, is_last=False)
        assert error.startswith("Node new: The node's disk is too full")
        await new.store.remove(new.next_id)
        assert not list(disk.rglob("*large*"))


async def test_sender_names_a_peer_that_is_gone(nodes: StepNodes, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(pipe, "ACCEPT_TIMEOUT_S", 1.0)
    old, new = await nodes.add("old"), await nodes.add("new")
    old.create_volume("data")
    await new.server.stop()
    assert "Node new can't be reached" in await old.run(DATA, send={"to": new.address})


class RawPipe:
    """A pipe that a hostile node has opened."""

    def __init__(self, caller: StepNode, node: StepNode) -> None:
        self._channel = node_channel(node.address.address, node.id, caller.bundle)
        self._calls: list[Any] = []

    async def open(self, **first: Any) -> grpc.StatusCode:
        self._calls.append(VolumePeerStub(self._channel).Pipe())
        # A refusal can arrive before the first message has left. The call's code then has it.
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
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


async def test_rsync_of_a_peer_reaches_only_its_volumes(nodes: StepNodes, tmp_path: Path):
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
    staging = node.store.data_of(node.next_id, "data")
    assert not staging.is_symlink()
    assert not list((tmp_path / "node").rglob("planted"))


@pytest.mark.parametrize("is_folder", [False, True])
async def test_local_copy_is_exact(nodes: StepNodes, tmp_path: Path, is_folder: bool) -> None:
    node = await nodes.add("node")
    if is_folder:
        source, original = str(tmp_path / "link"), tmp_path / "folder"
        original.mkdir()
        (tmp_path / "link").symlink_to(original)
    else:
        source, original = "data", node.create_volume("data")
    step = {"source": source, "is_in_dataset": not is_folder}
    with odd_files(original) as change:
        assert await node.run(["new"], import_files=step) == ""
        change()
        before = describe_tree(original)
        assert await node.run(["new"], import_files={**step, "is_last": True}) == ""
        copy = node.store.data_of(node.next_id, "new")
        assert describe_tree(copy) == describe_tree(original) == before
        assert (copy / "sparse").stat().st_blocks < 100


async def test_local_copy_refuses_unsafe_folders(nodes: StepNodes, tmp_path: Path) -> None:
    async def copy(folder: Path) -> str:
        return await node.run(["new"], import_files={"source": str(folder)})

    node = await nodes.add("node")
    (tmp_path / "root").symlink_to("/")
    node.backups.mkdir(parents=True)
    for folder in (tmp_path / "root", tmp_path, node.backups):
        assert "has files of" in await copy(folder)
    assert "is missing on the node" in await copy(tmp_path / "missing")
    for folder in (Path("/proc"), Path("/etc/passwd")):
        assert "is not a folder on the node's own disk" in await copy(folder)
    data = node.create_volume("data")
    (data / "etc").symlink_to("/etc")
    for folder in (data, data / "etc"):
        assert "Copy that volume by its name" in await copy(folder)
    (data / "part").mkdir()
    assert await copy(data / "part") == ""
    task = api.Task(volumes=[{"name": "data", "generation_id": node.generation_id}])
    node.tasks["t"] = Mock(task=task)
    assert "which is in use" in await copy(data / "part")


async def import_archive(node: StepNode, archive: bytes) -> str:
    async def send_chunks() -> AsyncIterator[bytes]:
        for start in range(0, len(archive), 1 << 16):
            yield archive[start : start + (1 << 16)]

    step_id = node.start(["new"], import_files={"source": "-"})
    with suppress(StepFailed):
        await node.steps.importer.write_archive(TRANSFER, send_chunks())
    return (await node.wait(step_id)).error


@pytest.mark.parametrize("flag", ["--sparse", "--gzip"])
async def test_archive_is_unpacked_with_its_holes(nodes: StepNodes, flag: str):
    node = await nodes.add("node")
    with odd_files(data := node.create_volume("data")):
        for path in (data, *data.rglob("*")):
            os.utime(path, (0, 10**9), follow_symlinks=False)
    command = ["tar", "-c", "--xattrs", "--xattrs-include=*", flag, "-C", data, "."]
    archive = await asyncio.to_thread(subprocess.check_output, command)
    assert await import_archive(node, archive) == ""
    copy = node.store.data_of(node.next_id, "new")
    assert describe_tree(copy) == describe_tree(data)
    assert (copy / "sparse").stat().st_blocks < 200


async def test_hostile_archive_reaches_nothing(nodes: StepNodes, tmp_path: Path):
    def pack(*entries: tuple[str, bytes, str]) -> bytes:
        with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as archive:
            for name, kind, link in entries:
                member = tarfile.TarInfo(name)
                member.type, member.linkname = kind, link
                archive.addfile(member)
        return packed.getvalue()

    node, file = await nodes.add("node"), ("file", tarfile.REGTYPE, "")
    through = ("link/planted", tarfile.REGTYPE, "")
    for archive, words in (
        (pack(("../planted", tarfile.REGTYPE, "")), "leads out of the volume"),
        (pack(("link", tarfile.SYMTYPE, str(tmp_path)), through), "Can't unpack"),
        (pack(("link", tarfile.SYMTYPE, ".."), through), "Read-only"),
        (pack(("a", tarfile.SYMTYPE, "/usr/bin"), ("b", tarfile.LNKTYPE, "a/env")), "cross-device"),
        (pack(file)[:512], "cut off"),
        (b"no archive", "cut off"),
    ):
        assert words in await import_archive(node, archive)
    assert not [*tmp_path.rglob("planted")]  # noqa: ASYNC240


async def test_step_that_has_filled_a_generation_runs_once(nodes: StepNodes, monkeypatch):
    """After a restart, the agent gets the step again while the leader commits its result."""
    ids = SimpleNamespace(token_hex=lambda _: "step")
    monkeypatch.setattr("tests.support.volumes.nodes.secrets", ids)
    node = await nodes.add("node")
    (file := node.create_volume("data") / "file").write_text("first")
    for _ in range(2):
        assert not await node.run(["new"], import_files={"source": "data", "is_in_dataset": True})
        assert (node.store.data_of(node.next_id, "new") / "file").read_text() == "first"
        file.write_text("second")


async def test_import_fails_without_an_archive(nodes: StepNodes, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(stalls, "STALL_S", 0.1)
    node = await nodes.add("node")
    assert "No archive has arrived" in await node.run(["new"], import_files={"source": "-"})
