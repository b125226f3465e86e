"""A node gets the images that it must keep for services, keeps them and reports them."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from swarm import api
from swarm.images.layout import Layout
from swarm.worker.builds.node import NodeBuilder
from swarm.worker.disk_space import DiskSpace
from swarm.worker.images import node
from swarm.worker.runtime.driver import LocalImage, RuntimeRefused
from tests.support.fakes.runtime import FakeRuntime


async def test_image_is_fetched_until_it_arrives(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    images = node.NodeImages(Layout(tmp_path), "node", FakeRuntime(), pytest.fail, lambda: None)
    attempts = asyncio.Queue[tuple[str, str]]()

    async def fetch_image(image: str, auth: str) -> None:
        attempts.put_nowait((image, auth))
        if auth != "right":
            raise RuntimeRefused("The login is wrong.")

    monkeypatch.setattr(node, "_RETRY_S", 0.001)
    monkeypatch.setattr(images, "fetch_image", fetch_image)
    images.keep_for_services({"db": "wrong"})
    assert [await attempts.get() for _ in range(2)] == [("db", "wrong")] * 2
    images.keep_for_services({"db": "right"})
    while await attempts.get() != ("db", "right"):
        pass
    assert images.kept_keys == {"db:latest"}
    images.keep_for_services({})
    assert not images.kept_keys
    await images.close()


async def test_image_is_reported_and_fetched_again_if_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    runtime, reports = FakeRuntime(), asyncio.Queue[list[str]]()
    images = node.NodeImages(
        Layout(tmp_path),
        "node",
        runtime,
        pytest.fail,
        lambda: reports.put_nowait([one.key for one in images.kept]),
    )

    async def fetch_image(image: str, _auth: str) -> str:
        await may_fetch.acquire()
        runtime.images.present.add(image)
        return image

    may_fetch = asyncio.Semaphore(1)
    monkeypatch.setattr(node, "_KEPT_CHECK_INTERVAL_S", 0.001)
    monkeypatch.setattr(images, "fetch_image", fetch_image)
    await images.start()
    images.keep_for_services({"db": ""})
    assert await reports.get() == ["db:latest"]
    runtime.images.present.clear()
    assert await reports.get() == []
    may_fetch.release()
    assert await reports.get() == ["db:latest"]
    images.keep_for_services({})
    assert await reports.get() == []
    await images.close()


@pytest.mark.parametrize("is_full", [True, False])
async def test_cleanup_and_prune_spare_kept_images(tmp_path: Path, is_full: bool) -> None:
    runtime = FakeRuntime()
    images = node.NodeImages(Layout(tmp_path), "node", runtime, pytest.fail, lambda: None)
    names = (("1", "db:latest"), ("1", "db:17"), ("2", "web:latest"))
    stored = [LocalImage(key, (name,), is_pulled=True) for key, name in names]
    images.fetch_image = AsyncMock(return_value="")
    images.store.remove_local = AsyncMock(return_value=0)
    images.store.list_images = AsyncMock(return_value=stored)
    images.release = AsyncMock(
        side_effect=lambda keys, **_: api.ReleaseImagesResponse(unneeded=keys)
    )
    builder = NodeBuilder(runtime, images)
    disk = DiskSpace(tmp_path, runtime, images, builder, Mock(), {}, lambda _: None, lambda: 80)
    for kept, removed in (({"db": ""}, stored[2:]), ({}, stored)):
        images.keep_for_services(kept)
        if is_full:
            await disk._clean_up("The disk is full")
        else:
            await disk.prune(api.PruneNodeRequest(caches=True, all=True))
        images.store.remove_local.assert_awaited_with(removed)
    await images.close()


@pytest.mark.parametrize(
    ("percent", "has_shrunk", "cleanups"), [(99, False, 1), (100, False, 0), (99, True, 0)]
)
async def test_new_image_shrinks_the_pool_before_a_cleanup(
    tmp_path: Path, percent: int, has_shrunk: bool, cleanups: int
) -> None:
    inventory = Mock()
    inventory.agent.list_spare_snapshots.return_value = []
    inventory.store.pool.give_way = AsyncMock(return_value=has_shrunk)
    disk = DiskSpace(
        tmp_path, FakeRuntime(), Mock(), Mock(), inventory, {}, Mock(), lambda: percent
    )
    disk._clean_up = AsyncMock(return_value=True)
    assert await disk.free_for_image() == (has_shrunk or bool(cleanups))
    assert disk._clean_up.await_count == cleanups
