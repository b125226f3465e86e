"""Tests for downloading images from a real peer, including concurrent and invalid ones."""

from __future__ import annotations

import asyncio
import errno
import hashlib
import io
import json
import os
import random
import tarfile
import threading
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path

import grpc.aio
import pytest

from swarm import api
from swarm.images import layout as layout_module
from swarm.images.layout import Layout
from swarm.security import tickets
from swarm.security.certificates import (
    Role,
    create_root,
)
from swarm.security.errors import AccessDenied
from swarm.security.tickets import TicketCheck
from swarm.security.tls import node_channel
from swarm.worker.api import image_peers
from swarm.worker.api.guard import Guard
from swarm.worker.api.image_peers import ImagePeer
from swarm.worker.api.server import AgentServer
from swarm.worker.images.fetcher import ImageFetcher, UnknownImage
from swarm.worker.images.node import NodeImages
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.driver import RuntimeFailed
from tests.support.agent.image_node import a_node_bundle
from tests.support.fakes.runtime import FakeRuntime
from tests.support.waiting import WAIT_S

NO_MANIFEST = b"no JSON"
NOBODYS = "sha256:" + "d" * 64


def test_blobs_of_an_invalid_image_raise_a_normal_error(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    digest, size = layout.write_blob(io.BytesIO(NO_MANIFEST))
    assert digest == f"sha256:{hashlib.sha256(NO_MANIFEST).hexdigest()}"

    async def find(digest: str) -> api.FindImageResponse:
        blobs = [api.ImageBlob(digest=digest, size_bytes=size)]
        return api.FindImageResponse(image=api.Image(id=digest, blobs=blobs))

    def nobody(address: str, node_id: str) -> grpc.aio.Channel:
        raise AssertionError(f"{node_id} at {address} is asked for what is here")

    fetcher = ImageFetcher(ImageStore(layout), "n1", find, nobody)
    with pytest.raises(RuntimeFailed, match="is not valid JSON"):
        asyncio.run(fetcher.ensure_image(digest))


def layers_archive(archive: Path, name: str, layers: dict[str, bytes]) -> None:
    """Write a `docker save` archive whose layers are arbitrary bytes."""
    diff_ids = [f"sha256:{hashlib.sha256(data).hexdigest()}" for data in layers.values()]
    files = {
        "config.json": json.dumps(
            {"config": {"Labels": {"name": name}}, "rootfs": {"diff_ids": diff_ids}}
        ).encode(),
        **layers,
    }
    manifest = [{"Config": "config.json", "RepoTags": [f"{name}:1"], "Layers": list(layers)}]
    files["manifest.json"] = json.dumps(manifest).encode()
    with tarfile.open(archive, "w") as tar:
        for path, data in files.items():
            info = tarfile.TarInfo(path)
            info.size = len(data)
            tar.addfile(info, io.BytesIO(data))


class Peers:
    """A downloading node and a serving node, with `reads` counting the pieces served."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        root = create_root("cluster", now=datetime.now(UTC))
        self.peer_id, self._peer_bundle = a_node_bundle(root)
        self.node_id, self._bundle = a_node_bundle(root)
        self._manager_id, manager = a_node_bundle(root, Role.MANAGER)
        self.ticket = tickets.issue_ticket(manager, self.node_id, now=datetime.now(UTC))
        self.theirs = ImageStore(Layout(folder / "theirs"))
        self.ours = ImageStore(Layout(folder / "ours"))
        self.images: dict[str, api.Image] = {}
        self.reads: Counter[str] = Counter()
        read = image_peers.read_piece

        def counted(path: Path, number: int) -> bytes:
            self.reads[path.name] += 1
            return read(path, number)

        monkeypatch.setattr(image_peers, "read_piece", counted)
        self.refused: asyncio.Queue[str] = asyncio.Queue()
        check = TicketCheck.check

        def noted(self_: TicketCheck, signed: bytes, node_id: str) -> api.Ticket:
            try:
                return check(self_, signed, node_id)
            except AccessDenied as error:
                self.refused.put_nowait(str(error))
                raise

        monkeypatch.setattr(TicketCheck, "check", noted)

    async def start(self) -> None:
        bundle = self._peer_bundle
        guard = Guard("cluster", lambda: bundle)
        guard.trust_managers([self._manager_id])
        peer = ImagePeer(FakeRuntime(), self.theirs, guard)
        self._server = AgentServer(guard, lambda: bundle, peer)
        self._address = f"127.0.0.1:{await self._server.start('127.0.0.1')}"
        self.fetcher = ImageFetcher(
            self.ours, self.node_id, self._find, lambda a, n: node_channel(a, n, self._bundle)
        )

    async def stop(self) -> None:
        await self._server.stop()

    async def load(self, folder: Path, name: str, **layers: bytes) -> str:
        archive = folder / f"{name}.tar"
        layers_archive(archive, name, layers)
        (image,) = await self.theirs.load(archive)
        self.images[image.id] = image
        return image.id

    async def _find(self, digest: str) -> api.FindImageResponse:
        if digest not in self.images:
            raise UnknownImage(f"No such image: {digest}", "image")
        peer = api.ImagePeerAddress(node_id=self.peer_id, address=self._address)
        return api.FindImageResponse(image=self.images[digest], peers=[peer], ticket=self.ticket)


@pytest.fixture
def peers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Peers:
    return Peers(tmp_path, monkeypatch)


@pytest.mark.usefixtures("virtual_time")
async def test_no_task_waits_for_a_manager_that_is_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, bundle = a_node_bundle(create_root("cluster", now=datetime.now(UTC)))
    layout, here = Layout(tmp_path), api.FindImageResponse(image=api.Image(id=NOBODYS))
    images = NodeImages(layout, "node", FakeRuntime(), lambda: bundle, lambda: None)
    images.managers = lambda: ["gone", "refuses", "answers"]

    async def ask(address: str, wanted: api.FindImageRequest) -> api.FindImageResponse:
        if address == "gone":
            await asyncio.Event().wait()
        if address == "refuses":
            raise ConnectionError("connection refused")
        await asyncio.sleep(0.01)
        if wanted.digest != NOBODYS:
            raise UnknownImage("No such image", "image")
        return here

    monkeypatch.setattr(images, "_ask_manager", ask)
    async with asyncio.timeout(5):
        assert await images._find_image(api.FindImageRequest(digest=NOBODYS)) == here
        with pytest.raises(UnknownImage):
            await images._find_image(api.FindImageRequest(reference="nginx"))


async def test_fetch_retries_on_full_disk_do_not_flood_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    _, bundle = a_node_bundle(create_root("cluster", now=datetime.now(UTC)))
    images = NodeImages(Layout(tmp_path), "node", FakeRuntime(), lambda: bundle, lambda: None)
    pauses: list[float] = []

    async def ensure(digest: str) -> None:
        raise RuntimeFailed(f"{digest} needs more room than there is")

    async def sleep(pause_s: float) -> None:
        pauses.append(pause_s)
        if sum(pauses) > 24 * 3600:
            raise asyncio.CancelledError

    monkeypatch.setattr(images.fetcher, "ensure_image", ensure)
    monkeypatch.setattr(asyncio, "sleep", sleep)
    with pytest.raises(asyncio.CancelledError):
        await images._fetch_replica(NOBODYS)
    assert pauses[0] <= 5
    assert len(caplog.records) < 500


async def test_shared_layer_is_fetched_once_without_blocking(peers: Peers, tmp_path: Path) -> None:
    await peers.start()
    try:
        shared = random.randbytes(5 << 20)
        one = await peers.load(tmp_path, "one", shared=shared, own=random.randbytes(2 << 20))
        two = await peers.load(tmp_path, "two", shared=shared, own=random.randbytes(2 << 20))
        blobs = {b.digest.partition(":")[2]: b for i in (one, two) for b in peers.images[i].blobs}
        nobodys = api.Image(id=NOBODYS, blobs=[api.ImageBlob(digest=NOBODYS, size_bytes=5)])
        peers.images[NOBODYS] = nobodys
        missing = asyncio.create_task(peers.fetcher.ensure_image(NOBODYS))
        async with asyncio.timeout(WAIT_S), asyncio.TaskGroup() as group:
            for image in (one, two, two):
                group.create_task(peers.fetcher.ensure_image(image))
        assert not missing.done()
        assert peers.ours.pinned_digests() == sorted([one, two])
        wanted = {name: max(1, -(-blob.size_bytes // (1 << 20))) for name, blob in blobs.items()}
        assert dict(peers.reads) == wanted
        with pytest.raises(UnknownImage):
            await peers.fetcher.ensure_image("sha256:" + "e" * 64)
        missing.cancel()
        await asyncio.gather(missing, return_exceptions=True)
    finally:
        await peers.stop()


async def test_peer_with_certificate_but_no_ticket_is_rejected(
    peers: Peers, tmp_path: Path
) -> None:
    await peers.start()
    try:
        image = await peers.load(tmp_path, "one", own=random.randbytes(2 << 20))
        good, peers.ticket = peers.ticket, b""
        fetching = asyncio.create_task(peers.fetcher.ensure_image(image))
        async with asyncio.timeout(WAIT_S):
            refusal = await peers.refused.get()
        assert refusal == "a manager's ticket for this cluster is missing"
        assert not peers.reads
        peers.ticket = good  # The manager's next response carries a valid ticket.
        async with asyncio.timeout(WAIT_S):
            await fetching
        assert peers.ours.pinned_digests() == [image]
    finally:
        await peers.stop()


async def test_watch_reports_pieces_that_arrive_mid_response(tmp_path: Path) -> None:
    store = ImageStore(Layout(tmp_path))
    peer = ImagePeer(FakeRuntime(), store, guard=None)
    blob = f"sha256:{hashlib.sha256(NO_MANIFEST).hexdigest()}"
    answers = aiter(peer.WatchPieces(api.WatchPiecesRequest(blobs=[blob]), None))  # pyright: ignore
    async with asyncio.timeout(WAIT_S):
        # A peer without pieces still answers immediately, so that downloaders don't wait for it.
        assert not (await anext(answers)).here
        store.layout.write_blob(io.BytesIO(NO_MANIFEST))
        await store.notify_watchers()
        (here,) = (await anext(answers)).here
    assert here.whole


async def test_interrupted_fetch_resumes(peers: Peers, tmp_path: Path) -> None:
    await peers.start()
    try:
        image = await peers.load(tmp_path, "one", own=random.randbytes(40 << 20))
        first = asyncio.create_task(peers.fetcher.ensure_image(image))
        async with asyncio.timeout(WAIT_S), peers.ours.news:
            await peers.ours.news.wait_for(
                lambda: any(len(partial.here) >= 10 for partial in peers.ours.partial.values())
            )
        first.cancel()
        await asyncio.gather(first, return_exceptions=True)
        async with asyncio.timeout(WAIT_S):
            await peers.fetcher.ensure_image(image)
        assert peers.ours.pinned_digests() == [image]
        # The config and manifest add one piece each. Pieces in flight at the interruption are sent
        # again.
        assert 42 <= peers.reads.total() <= 42 + 8
    finally:
        await peers.stop()


async def test_full_disk_keeps_already_downloaded_pieces(
    peers: Peers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await peers.start()
    write, room, one_by_one = os.pwrite, [5 << 19], threading.Lock()

    def until_full(descriptor: int, data: bytes, place: int) -> int:
        with one_by_one:
            if not room[0]:
                raise OSError(errno.ENOSPC, "No space left on device")
            written = write(descriptor, data[: room[0]], place)
            room[0] -= written
            return written

    try:
        image = await peers.load(tmp_path, "one", own=random.randbytes(3 << 20))
        with monkeypatch.context() as patched:
            patched.setattr(os, "pwrite", until_full)
            with pytest.raises(RuntimeFailed, match="No space left"):
                await asyncio.wait_for(peers.fetcher.ensure_image(image), WAIT_S)
        assert list((tmp_path / "ours" / "partial").iterdir())
        await asyncio.wait_for(peers.fetcher.ensure_image(image), WAIT_S)
    finally:
        await peers.stop()


async def test_fetch_succeeds_after_last_moment_cancel(
    peers: Peers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The thread that verifies and moves a blob finishes even if the download is cancelled."""
    await peers.start()
    adopt, calls = Layout.adopt_partial, list[str]()
    reached, go_on, done = threading.Event(), threading.Event(), threading.Event()

    def adopt_slowly(layout: Layout, digest: str) -> None:
        calls.append(digest)
        if digest != largest:
            adopt(layout, digest)
        elif calls.count(digest) == 1:
            reached.set()
            go_on.wait(WAIT_S)
            adopt(layout, digest)
            done.set()
        else:
            go_on.set()
            done.wait(WAIT_S)
            adopt(layout, digest)

    try:
        image = await peers.load(tmp_path, "one", own=random.randbytes(3 << 20))
        monkeypatch.setattr(Layout, "adopt_partial", adopt_slowly)
        largest = max(peers.images[image].blobs, key=lambda blob: blob.size_bytes).digest
        given_up = asyncio.create_task(peers.fetcher.ensure_image(image))
        assert await asyncio.to_thread(reached.wait, WAIT_S)
        given_up.cancel()
        wanted = asyncio.create_task(peers.fetcher.ensure_image(image))
        await asyncio.sleep(0.3)
        go_on.set()
        await asyncio.wait_for(wanted, WAIT_S)
    finally:
        await peers.stop()


async def test_blob_can_complete_during_garbage_collection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    content = b"all of it"
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    store = ImageStore(Layout(tmp_path))
    partial = store.layout.partial_path(digest)
    partial.parent.mkdir()
    partial.write_bytes(content)
    look = layout_module._list_files  # pyright: ignore[reportPrivateUsage]

    def files(folder: Path) -> list[Path]:
        found = look(folder)
        if partial in found:
            store.layout.adopt_partial(digest)
        return found

    monkeypatch.setattr(layout_module, "_list_files", files)
    with store.layout.protect_blobs([digest]):
        assert await store.prune() == 0
    assert store.layout.has_blob(digest)


def damage(store: ImageStore, blob: str) -> None:
    """Flip one bit in the second MiB of a blob."""
    with store.layout.blob_path(blob).open("rb+") as file:
        file.seek((1 << 20) + 5)
        (byte,) = file.read(1)
        file.seek((1 << 20) + 5)
        file.write(bytes([byte ^ 1]))


async def test_only_damaged_parts_of_an_image_are_fetched_again(
    peers: Peers, tmp_path: Path
) -> None:
    await peers.start()
    try:
        image = await peers.load(tmp_path, "one", own=random.randbytes(5 << 20))
        await peers.fetcher.ensure_image(image)
        needed = peers.ours.layout.needed_blobs(peers.ours.get_descriptor(image))
        assert not await peers.ours.evict_damaged(needed)
        damage(peers.ours, max(peers.images[image].blobs, key=lambda b: b.size_bytes).digest)
        assert await peers.ours.evict_damaged(needed)
        assert peers.ours.pinned_digests() == []
        peers.reads.clear()
        await peers.fetcher.ensure_image(image)
        assert peers.reads.total() == 1
        assert not await peers.ours.evict_damaged(needed)
    finally:
        await peers.stop()


async def test_peer_stops_advertising_damaged_image(peers: Peers, tmp_path: Path) -> None:
    await peers.start()
    try:
        image = await peers.load(tmp_path, "one", own=random.randbytes(5 << 20))
        damage(peers.theirs, max(peers.images[image].blobs, key=lambda b: b.size_bytes).digest)
        lost = asyncio.Event()
        peers.theirs.changed = lost.set
        fetching = asyncio.create_task(peers.fetcher.ensure_image(image))
        await asyncio.wait_for(lost.wait(), WAIT_S)
        assert peers.theirs.pinned_digests() == []
        fetching.cancel()
        await asyncio.gather(fetching, return_exceptions=True)
    finally:
        await peers.stop()


async def test_piece_list_emptied_by_power_loss_is_fetched_again(
    peers: Peers, tmp_path: Path
) -> None:
    await peers.start()
    try:
        image = await peers.load(tmp_path, "one", own=random.randbytes(5 << 20))
        blob = max(peers.images[image].blobs, key=lambda b: b.size_bytes).digest
        partial = peers.ours.layout.partial_path(blob)
        partial.parent.mkdir(parents=True)
        partial.touch()
        peers.ours.layout.write_piece_list(blob, b"")
        async with asyncio.timeout(WAIT_S):
            await peers.fetcher.ensure_image(image)
        assert peers.ours.pinned_digests() == [image]
    finally:
        await peers.stop()


async def test_damaged_piece_list_of_intact_image_is_rebuilt(peers: Peers, tmp_path: Path) -> None:
    await peers.start()
    try:
        image = await peers.load(tmp_path, "one", own=b"small")
        for blob in peers.images[image].blobs:
            peers.theirs.layout.write_piece_list(blob.digest, b"nonsense")
        async with asyncio.timeout(WAIT_S):
            await peers.fetcher.ensure_image(image)
        assert peers.theirs.pinned_digests() == [image]
    finally:
        await peers.stop()
