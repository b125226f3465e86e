"""Tests for image operations on a full disk, and for the cleanup afterwards."""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import io
import os
import tarfile
import tempfile
import threading
import time
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import Mock

import grpc
import grpc.aio
import pytest

from swarm import api
from swarm.api.v1.image_pb2_grpc import ImageNodeStub
from swarm.images.layout import Layout
from swarm.images.room import NoRoom, reserve_bytes, room_bytes
from swarm.manager.image_nodes import Upload
from swarm.security.certificates import Role, create_root
from swarm.security.tls import node_channel
from swarm.worker.api.guard import Guard
from swarm.worker.api.images import ImageNode
from swarm.worker.api.server import AgentServer
from swarm.worker.direct_streams import DirectStreams
from swarm.worker.images.archive import read_chunks
from swarm.worker.images.fetcher import ImageFetcher
from swarm.worker.images.node import NodeImages
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from swarm.worker.runtime.driver import RuntimeFailed, RuntimeRefused
from tests.support.agent.image_node import a_node_bundle
from tests.support.fakes.runtime import FakeRuntime
from tests.support.linux.disks import mount_tmpfs
from tests.support.needs import needs
from tests.support.waiting import WAIT_S

MIB = 1 << 20
_NOBODY = 65534
DIGEST = "sha256:" + "d" * 64

pytestmark = needs("root")


@pytest.fixture
def small(tmp_path: Path) -> Iterator[Path]:
    """Mount a 40 MiB file system, of which the image store keeps a tenth free."""
    with mount_tmpfs(tmp_path / "small", "40m") as disk:
        yield disk / "images"


@pytest.fixture
def store(small: Path) -> ImageStore:
    return ImageStore(Layout(small))


def files(folder: Path) -> list[Path]:
    return [path for path in folder.rglob("*") if path.is_file()]


async def portions(count: int) -> AsyncIterator[bytes]:
    for _ in range(count):
        yield bytes(MIB)


async def test_upload_too_large_for_the_disk_is_rejected_early(store: ImageStore) -> None:
    async with store.scratch_dir() as folder:
        with pytest.raises(NoRoom, match=r"needs 41\.94MB") as refused:
            await store.spool_upload(portions(20), folder / "a", 20 * MIB, "the image archive")
    assert "`swarmctl image prune`" in str(refused.value.strerror)
    assert files(store.layout.directory) == []


async def test_build_cleanup_does_not_block_the_event_loop(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If cleanup blocked heartbeats for five seconds, the node's tasks would be rescheduled."""
    lives, loop = threading.Event(), asyncio.get_running_loop()
    waited: list[bool] = []

    def remove_tree(_: Path) -> None:
        loop.call_soon_threadsafe(lives.set)
        waited.append(lives.wait(WAIT_S))

    monkeypatch.setattr("swarm.worker.images.store.remove_tree", remove_tree)
    async with store.scratch_dir() as folder:
        (folder / "context").mkdir()
    assert waited == [True]


async def test_read_only_folders_are_removed_without_root() -> None:
    """A build context can contain read-only directories, such as Go's module cache."""
    with tempfile.TemporaryDirectory() as place:
        os.chown(place, _NOBODY, _NOBODY)
        os.seteuid(_NOBODY)
        try:
            store = ImageStore(Layout(Path(place, "images")))
            async with store.scratch_dir() as folder:
                (folder / "module").mkdir()
                (folder / "module/file").touch()
                (folder / "module").chmod(0o555)
        finally:
            os.seteuid(0)
        assert not folder.exists()


async def test_an_upload_of_unknown_size_leaves_room_and_no_file(store: ImageStore) -> None:
    async with store.scratch_dir() as folder:
        target = folder / "a"
        with pytest.raises(NoRoom, match="This node's disk has no room for the build context"):
            await store.spool_upload(portions(100), target, 0, "the build context")
        # The upload stops at half the free space, because importing it needs a second copy.
        assert 15 * MIB < target.stat().st_size < 20 * MIB
    assert files(store.layout.directory) == []


async def test_save_is_rejected_if_archive_would_fill_the_disk(
    store: ImageStore, tmp_path: Path
) -> None:
    """Archives are written for a peer, and to load an image into Docker."""
    write_archive(tmp_path / "big.tar", "big:1", [Entry("big", os.urandom(20 * MIB))], {})
    (image,) = await store.load(tmp_path / "big.tar")
    async with store.scratch_dir() as folder:
        archive = folder / "archive.tar"
        with pytest.raises(
            RuntimeFailed, match="save the image: the image archive needs 20"
        ) as refused:
            await store.save([(image.id, ["big:1"])], archive)
        assert not archive.exists()
    assert "`swarmctl image prune`" in str(refused.value)


async def test_oversized_upload_is_rejected_midway(store: ImageStore) -> None:
    node_id, bundle = a_node_bundle(create_root("cluster", now=datetime.now(UTC)), Role.MANAGER)
    images = NodeImages(store.layout, node_id, FakeRuntime(), lambda: bundle, lambda: None)
    guard = Guard("cluster", lambda: bundle)
    server = AgentServer(
        guard, lambda: bundle, ImageNode(FakeRuntime(), images, Mock(), DirectStreams())
    )
    sent = 0

    async def requests() -> AsyncIterator[api.LoadImageRequest]:
        nonlocal sent
        header = tarfile.TarInfo("layer.tar")
        header.size = 300 * MIB
        yield api.LoadImageRequest(data=header.tobuf())
        async for data in portions(300):
            sent += 1
            yield api.LoadImageRequest(data=data)

    address = f"127.0.0.1:{await server.start('127.0.0.1')}"
    try:
        async with node_channel(address, node_id, bundle) as channel:
            upload = Upload(requests())
            call = ImageNodeStub(channel).Load(upload)
            with upload.watch_call(call), pytest.raises(grpc.aio.AioRpcError) as refused:
                await call
    finally:
        await server.stop()
    assert refused.value.code() is grpc.StatusCode.FAILED_PRECONDITION
    assert "no room for the image archive" in (refused.value.details() or "")
    assert sent < 200
    assert files(store.layout.directory) == []


async def test_upload_needs_room_for_one_copy_and_frees_it(
    store: ImageStore, tmp_path: Path
) -> None:
    write_archive(tmp_path / "a.tar", "big:1", [Entry("big", os.urandom(30 * MIB))], {})
    old = store.layout.directory / "old"
    old.parent.mkdir(parents=True)
    old.write_bytes(bytes(20 * MIB))

    async def remove_old() -> bool:
        old.unlink()
        return True

    store.free_space = remove_old
    (image,) = await store.load_upload(read_chunks(tmp_path / "a.tar"), 0)
    assert store.pinned_digests() == [image.id]
    # The disk has no room for an archive now.
    assert sum([len(data) async for data in store.export([(image.id, [])])]) > 30 * MIB


async def test_archive_that_expands_past_the_disk_leaves_nothing(
    store: ImageStore, tmp_path: Path
) -> None:
    write_archive(tmp_path / "a.tar", "big:1", [Entry("big", bytes(60 * MIB))], {})
    packed = tmp_path / "a.tar.gz"
    packed.write_bytes(gzip.compress((tmp_path / "a.tar").read_bytes()))
    assert packed.stat().st_size < MIB
    async with store.scratch_dir() as folder:
        archive = folder / "a"
        archive.write_bytes(packed.read_bytes())
        with pytest.raises(RuntimeFailed, match="Free some space there, for example with"):
            await store.load(archive)
    assert files(store.layout.directory) == []
    assert room_bytes(store.layout.directory) > 30 * MIB > reserve_bytes(store.layout.directory)


async def test_a_layer_larger_than_its_room_leaves_nothing(
    store: ImageStore, tmp_path: Path
) -> None:
    """Blobs that were copied before the disk filled up are removed again."""
    layers = [Entry("big", os.urandom(25 * MIB))]
    write_archive(tmp_path / "a.tar", "big:1", layers, {})
    taken = store.layout.directory / "taken"
    taken.parent.mkdir(parents=True)
    taken.write_bytes(bytes(15 * MIB))
    with pytest.raises(RuntimeFailed, match="Free some space there, for example with"):
        await store.load(tmp_path / "a.tar")
    assert files(store.layout.directory) == [taken]


async def test_fetch_is_rejected_if_the_image_does_not_fit(store: ImageStore) -> None:
    async def find(digest: str) -> api.FindImageResponse:
        return api.FindImageResponse(
            image=api.Image(id=digest, blobs=[api.ImageBlob(digest=digest, size_bytes=50 * MIB)])
        )

    fetcher = ImageFetcher(store, "n1", find, unasked)
    with pytest.raises(RuntimeFailed, match=r"needs 52.43MB, .* `swarmctl image prune`"):
        await fetcher.ensure_image(DIGEST)


async def test_huge_tar_header_is_rejected(store: ImageStore, tmp_path: Path) -> None:
    info = tarfile.TarInfo("x")
    info.type, info.size = tarfile.XHDTYPE, 1 << 32
    (tmp_path / "a.tar").write_bytes(info.tobuf(tarfile.USTAR_FORMAT) + bytes(10240))
    with pytest.raises(RuntimeRefused, match="a header in it says"):
        await store.load(tmp_path / "a.tar")


def unasked(address: str, node_id: str) -> grpc.aio.Channel:
    raise AssertionError(f"{node_id} at {address} is asked")


def leave(layout: Layout, content: bytes, age_s: float = 0.0) -> str:
    """Create a partial blob like the one that an interrupted download leaves."""
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    path = layout.partial_path(digest)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    layout.write_piece_list(digest, b"p" * 32)
    at = time.time() - age_s
    os.utime(path, (at, at))
    return digest


async def test_prune_removes_stale_downloads_but_not_active(
    store: ImageStore, tmp_path: Path
) -> None:
    layout = store.layout
    write_archive(tmp_path / "a.tar", "web:1", [Entry("etc")], {})
    (image,) = await store.load(tmp_path / "a.tar")
    left, coming = leave(layout, b"l" * MIB), leave(layout, b"c" * MIB)
    whole, _ = layout.write_blob(io.BytesIO(b"w" * MIB))
    needed, _ = layout.write_blob(io.BytesIO(b"n" * MIB))
    with layout.protect_blobs([coming, needed]):
        assert await store.prune() == 2 * MIB
    assert not layout.partial_path(left).exists()
    assert not layout.has_piece_list(left)
    assert not layout.has_blob(whole)
    assert layout.partial_path(coming).exists()
    assert layout.has_blob(needed)
    assert all(layout.has_blob(blob.digest) for blob in image.blobs)
    assert await store.prune() == 2 * MIB


async def test_old_partial_downloads_are_pruned(store: ImageStore) -> None:
    old, fresh = leave(store.layout, b"o", 100), leave(store.layout, b"f", 10)
    await store.prune(50)
    assert not store.layout.partial_path(old).exists()
    assert store.layout.partial_path(fresh).exists()


async def test_image_is_removed_from_a_disk_without_a_free_byte(
    store: ImageStore, tmp_path: Path
) -> None:
    for name in ("old", "new"):
        write_archive(tmp_path / "a.tar", f"{name}:1", [Entry(name, bytes(MIB))], {})
        await store.load(tmp_path / "a.tar")
    old, new = await store.list_images()
    with pytest.raises(OSError, match="No space left"):
        (store.layout.directory / "filler").write_bytes(bytes(40 * MIB))
    assert await store.remove_local([old]) > MIB
    assert await store.list_images() == [new]
