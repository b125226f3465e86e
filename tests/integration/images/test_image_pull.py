"""Tests for pulling images with skopeo from a test registry on loopback."""

from __future__ import annotations

import base64
import hashlib
import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from swarm import api
from swarm.images.insecure import InsecureRegistries
from swarm.images.layout import Layout
from swarm.model.images.login import Login
from swarm.security.certificates import create_root
from swarm.security.node_keys import NodeBundle
from swarm.worker.drivers.oci.runtime import OciRuntime
from swarm.worker.images.fetcher import UnknownImage
from swarm.worker.images.node import NodeImages
from swarm.worker.images.registry import pull
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.builtin_images.demo import write_demo_image
from swarm.worker.runtime.driver import Identity, RuntimeFailed, RuntimeRefused
from tests.support.agent.image_node import a_node_bundle
from tests.support.agent.runtimes import make_run
from tests.support.fakes.runtime import FakeRuntime
from tests.support.images.registry import Registry
from tests.support.needs import needs

pytestmark = needs("skopeo")
SECURE = InsecureRegistries()


async def test_pull_stores_images_and_explains_failures(registry: str, tmp_path: Path) -> None:
    store = ImageStore(Layout(tmp_path / "images"))

    async def pull_image(reference: str, auth: str = "") -> list[api.Image]:
        request = api.PullImageRequest(reference=reference, registry_auth=auth)
        return await pull(FakeRuntime(), store, request, SECURE, ["app:1"])

    (image,) = await pull_image(f"{registry}/public/app:1")
    config = store.read_config(image.id)
    assert f"sha256:{hashlib.sha256(config).hexdigest()}" in Registry.blobs

    login = json.dumps({"username": "me", "password": "secret"}).encode()
    auth = base64.urlsafe_b64encode(login).decode().rstrip("=")
    assert await pull_image(f"{registry}/private/app:1", auth) == [image]

    for name, error, words in (
        ("private/app:1", RuntimeRefused, "refused the login"),
        ("public/app:2", RuntimeRefused, "is not in the registry"),
    ):
        with pytest.raises(error, match=words):
            await pull_image(f"{registry}/{name}")
    with pytest.raises(RuntimeFailed, match="can't be reached"):
        await pull_image("127.0.0.1:9/app:1")


async def test_cluster_image_is_preferred_to_registry(registry: str, tmp_path: Path) -> None:
    layout, bundle = Layout(tmp_path / "images"), a_bundle()
    runtime = OciRuntime(Identity("cluster", "node"), tmp_path / "oci", layout=layout)
    images = NodeImages(layout, "node", runtime, lambda: bundle, lambda: None)
    asked: list[str] = []

    async def find(wanted: api.FindImageRequest) -> api.FindImageResponse:
        asked.append(wanted.reference or wanted.digest)
        if wanted.reference == "built/here:1":
            return api.FindImageResponse(image=built)
        raise UnknownImage("unknown", "image")

    images._find_image = find  # pyright: ignore[reportAttributeAccessIssue] - managers, in the test
    await write_demo_image(tmp_path / "built.tar", "built/here:1")
    (built,) = await images.store.load(tmp_path / "built.tar")

    async def provided(image: str, registry_auth: str = "") -> str:
        run = make_run("t", "t", image, registry_auth=registry_auth)
        return (await images.provide_image(run)).container.image

    assert await provided("built/here:1") == f"built/here:1@{built.id}"
    seen = len(Registry.asked)
    name = f"{registry}/private/app:1"
    auth = Login("me", "secret").to_header(registry)
    for wrong in (
        "",
        Login("me", "wrong").to_header(registry),
        Login("me", "secret").to_header("other"),
    ):
        with pytest.raises(RuntimeRefused, match="refused the login"):
            await provided(name, wrong)
    with pytest.raises(RuntimeFailed, match=r"can't be reached .*No other node could supply it"):
        await provided("127.0.0.1:9/app:1")
    kept = await provided(name, auth)
    assert kept.startswith(f"{name}@sha256:")
    await runtime.images.get_image(kept)
    by_digest = f"{registry}/public/app@{Registry.tags['public/app:1']}"
    pinned = await provided(by_digest)
    assert pinned.startswith(f"{registry}/public/app@sha256:")
    assert len(Registry.asked) > seen

    # The images are now cached, so the registry gets no more requests.
    seen = len(Registry.asked)
    assert await provided(name) == name
    assert await provided(by_digest) == pinned
    assert len(Registry.asked) == seen
    assert asked[:2] == ["built/here:1", name]
    assert images.store.pinned_digests() == [built.id]


async def test_untagged_name_is_loaded_into_an_engine_with_a_tag(tmp_path: Path) -> None:
    tags: list[str] = []

    class Engine:
        async def has(self, _: str) -> bool:
            return bool(tags)

        async def copy_in(self, _store, _image, name: str) -> None:
            tags.append(name)

    layout = Layout(tmp_path / "images")
    images = NodeImages(layout, "node", FakeRuntime(), a_bundle, lambda: None)
    await write_demo_image(tmp_path / "built.tar", "app:latest")
    (built,) = await images.store.load(tmp_path / "built.tar")
    await images.load_into(Engine(), "app", built.id)
    assert tags == ["app:latest"]


def a_bundle() -> NodeBundle:
    return a_node_bundle(create_root("cluster", now=datetime.now(UTC)))[1]
