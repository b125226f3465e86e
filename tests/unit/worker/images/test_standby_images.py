"""A standby gets the images of its datasets' services, and keeps them."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from swarm import api
from swarm.images.layout import Layout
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
    images.keep_for_standby({"db": "wrong"})
    assert [await attempts.get() for _ in range(2)] == [("db", "wrong")] * 2
    images.keep_for_standby({"db": "right"})
    while await attempts.get() != ("db", "right"):
        pass
    assert images.standby_keys == {"db:latest"}
    images.keep_for_standby({})
    assert not images.standby_keys
    await images.close()


async def test_full_disk_spares_the_images_of_a_standby(tmp_path: Path) -> None:
    runtime = FakeRuntime()
    images = node.NodeImages(Layout(tmp_path), "node", runtime, pytest.fail, lambda: None)
    stored = [LocalImage(name, (f"{name}:latest",), is_pulled=True) for name in ("db", "web")]
    images.fetch_image, images.store.remove_local = AsyncMock(), AsyncMock(return_value=0)
    images.store.list_images = AsyncMock(return_value=stored)
    images.release = AsyncMock(
        side_effect=lambda keys, **_: api.ReleaseImagesResponse(unneeded=keys)
    )
    disk = DiskSpace(tmp_path, runtime, images, Mock(), {}, lambda _: None, lambda: 80)
    for kept, removed in (({"db": ""}, stored[1:]), ({}, stored)):
        images.keep_for_standby(kept)
        await disk._clean_up("The disk is full")
        images.store.remove_local.assert_awaited_with(removed)
    await images.close()


@pytest.mark.parametrize(("threshold_percent", "cleanups"), [(99, 1), (100, 0)])
async def test_new_image_starts_no_cleanup_if_cleanup_is_off(
    tmp_path: Path, threshold_percent: int, cleanups: int
) -> None:
    disk = DiskSpace(tmp_path, FakeRuntime(), Mock(), Mock(), {}, Mock(), lambda: threshold_percent)
    disk._clean_up = AsyncMock(return_value=True)
    assert await disk.free_for_image() == bool(cleanups)
    assert disk._clean_up.await_count == cleanups
