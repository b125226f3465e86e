"""A standby gets the images of its datasets' services, and keeps them."""

import asyncio
from pathlib import Path

import pytest

from swarm.images.layout import Layout
from swarm.worker.images import node
from swarm.worker.runtime.driver import RuntimeRefused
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
