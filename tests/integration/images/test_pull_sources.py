"""Tests for pulls of new layers, with zstd, without TLS and from peers, with skopeo and Docker."""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import io
import json
import platform
import secrets
import shutil
import socket
import tarfile
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, nullcontext
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarm import api
from swarm.host.trees import tree_bytes
from swarm.images.compression import zstd
from swarm.images.layout import Layout
from swarm.model.images.architectures import go_architecture
from swarm.model.images.login import Login
from swarm.model.images.manifests import LAYER_TYPE
from swarm.model.images.reference import image_key
from swarm.security.certificates import Role, create_root
from swarm.security.tickets import issue_ticket
from swarm.worker.api.guard import Guard
from swarm.worker.api.image_peers import ImagePeer
from swarm.worker.api.server import AgentServer
from swarm.worker.builds.node import NodeBuilder
from swarm.worker.drivers.docker.runtime import DockerRuntime
from swarm.worker.drivers.oci.runtime import OciRuntime
from swarm.worker.images.archive import Loaded, load_uncompressed, write_manifest
from swarm.worker.images.commit import commit_container
from swarm.worker.images.fetcher import UnknownImage
from swarm.worker.images.node import NodeImages
from swarm.worker.images.push import push
from swarm.worker.images.registry import pull
from swarm.worker.runtime.builtin_images.archive import Entry, add_entry, write_archive
from swarm.worker.runtime.driver import (
    Identity,
    LocalImage,
    RuntimeFailed,
    RuntimeRefused,
    Snapshot,
)
from tests.support.agent.builder import Builder
from tests.support.agent.image_node import a_node_bundle
from tests.support.agent.runtimes import make_run
from tests.support.docker.registry import DockerRegistry, skopeo
from tests.support.images.registry import Registry
from tests.support.needs import needs

pytestmark = needs("root", "skopeo", "dockerd")

# Only the key of a ticket's signer counts, and not its root.
_MANAGER_ID, _MANAGER = a_node_bundle(create_root("cluster", now=datetime.now(UTC)), Role.MANAGER)
_BASE_BYTES = 1 << 20
_COMPRESS_BY_SUFFIX = {"": bytes, "+gzip": partial(gzip.compress, mtime=0), "+zstd": zstd.compress}


class Node(NodeImages):
    """A node's images. Its managers name `peers`, with a ticket for the image `allowed`."""

    peers: tuple[api.ImagePeerAddress, ...] = ()
    allowed = ""
    port = 0

    def __init__(self, folder: Path, root, docker: Path | None) -> None:
        self.folder = folder
        self.id, bundle = a_node_bundle(root)
        layout, identity = Layout(folder / "images"), Identity("cluster", self.id)
        self.runtime = (
            DockerRuntime(identity, str(docker), folder / "docker")
            if docker
            else OciRuntime(identity, folder / "oci", layout=layout)
        )
        super().__init__(layout, self.id, self.runtime, lambda: bundle, lambda: None)
        self.builder = NodeBuilder(self.runtime, self)
        guard = Guard("cluster", lambda: bundle)
        guard.trust_managers([_MANAGER_ID])
        self.server = AgentServer(guard, lambda: bundle, ImagePeer(self.runtime, self.store, guard))

    async def close(self) -> None:
        await super().close()
        await self.builder.close()

    async def _find_image(self, wanted: api.FindImageRequest) -> api.FindImageResponse:
        if not wanted.pulled_reference:
            raise UnknownImage("unknown", "image")
        key = image_key(self.allowed or wanted.pulled_reference)
        ticket = issue_ticket(_MANAGER, self.id, now=datetime.now(UTC), pulled_key=key)
        return api.FindImageResponse(peers=self.peers, ticket=ticket)

    def as_peer(self, *, is_manager: bool = False) -> api.ImagePeerAddress:
        address = f"127.0.0.1:{self.port}"
        return api.ImagePeerAddress(node_id=self.id, address=address, is_manager=is_manager)

    async def unpack(self, reference: str) -> None:
        """Get an image, and check that the runtime can use its layers."""
        await self.fetch_image(reference, "")
        image = (await self.provide_image(make_run("t", "t", reference))).container.image
        if isinstance(self.runtime, OciRuntime):
            stored = await self.runtime.images.get_image(image)
            *_, layer = await self.runtime.images.unpack_layers(stored)
            assert (layer / "version").is_file()
        else:
            assert await self.runtime.images.has(image)
        await self.store.drop_layers()

    async def keep_new_image(self, reference: str) -> None:
        archive = self.folder.parent / "new.tar"
        write_archive(archive, "app:1", [Entry("version", secrets.token_bytes(16))], {})
        await self.store.keep_pulled(
            lambda: load_uncompressed(self.store.layout, archive), reference
        )


@pytest.fixture
async def start_node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator:
    root = create_root("cluster", now=datetime.now(UTC))

    async def start(runtime: str = "oci", folder: Path | None = None) -> Node:
        is_docker = runtime == "docker"
        docker = await asyncio.to_thread(request.getfixturevalue, "dockerd") if is_docker else None
        node = Node(folder or tmp_path / secrets.token_hex(4), root, docker)
        stack.push_async_callback(node.runtime.close)
        stack.push_async_callback(node.close)
        stack.push_async_callback(node.server.stop)
        await node.start()
        node.port = await node.server.start("127.0.0.1")
        return node

    async with AsyncExitStack() as stack:
        yield start


@pytest.fixture
def hub(tmp_path: Path) -> Iterator[DockerRegistry]:
    registry = DockerRegistry(tmp_path / "registry")
    registry.start()
    yield registry
    registry.stop()


def write_image(folder: Path, compression: str = "gzip") -> Path:
    """Write a new image as an OCI archive. Its content is random, so that no cache has it."""
    plain, archive = folder / "plain.tar", folder / f"{secrets.token_hex(4)}.tar"
    write_archive(plain, "app:1", [Entry("version", secrets.token_bytes(16))], {"Cmd": ["none"]})
    flag = f"--dest-compress-format={compression}"
    done = skopeo("copy", flag, f"docker-archive:{plain}", f"oci-archive:{archive}:app:1")
    assert done.returncode == 0, done.stderr
    return archive


async def publish(node: Node, archive: Path, name: str) -> str:
    """Push an image with unchanged layers, and return its name with the digest."""
    (image,) = await node.store.load(archive)
    return await push_image(node, image, name)


async def push_image(node: Node, image: api.Image, name: str) -> str:
    request = api.PushImageRequest(reference=name, digest=image.id)
    async for _ in push(node.store, request, node.insecure):
        pass
    return f"{name}@{image.id}"


async def build_from(node: Node, base: str, folder: Path) -> None:
    await Builder(node, node.builder, folder / "context").build(f"FROM {base}\nLABEL a=b\n")


@pytest.mark.parametrize("runtime", ["oci", "docker"])
async def test_zstd_image_is_pulled_loaded_and_built_on(
    start_node, hub: DockerRegistry, tmp_path: Path, runtime: str
) -> None:
    compression = "zstd:chunked"
    source, node = await start_node(), await start_node(runtime)
    name = f"{hub.address}/app:1"
    await node.unpack(await publish(source, write_image(tmp_path, compression), name))

    (loaded,) = await node.store.load(write_image(tmp_path, compression))
    if runtime == "docker":
        assert await node.load_into(node.runtime.images, "", loaded.id)
    else:
        images = node.runtime.images
        await images.unpack_layers(await images.get_image(f"app@{loaded.id}"))
        builder = Builder(node, node.builder, tmp_path / "context")
        builder.id_by_base["base:1"] = loaded.id
        await builder.run_steps("LABEL a=b")
        await build_from(node, name, tmp_path)


@pytest.mark.parametrize("runtime", ["oci", "docker"])
async def test_registry_without_tls_works_only_if_allowed(
    start_node, registry: str, tmp_path: Path, runtime: str
) -> None:
    # 0.0.0.0 isn't a loopback address, but it reaches the same server.
    host = registry.replace("127.0.0.1", "0.0.0.0")
    node, seen = await start_node(runtime), len(Registry.asked)
    with pytest.raises(RuntimeFailed, match=f"{host} uses plain HTTP.*insecure-registry = "):
        await node.unpack(f"{host}/public/app:1")
    setting = "daemon.json" if runtime == "docker" else "swarmd.toml"
    with pytest.raises(
        RuntimeFailed if runtime == "oci" else RuntimeRefused,
        match=f"{host} uses plain HTTP.*{setting}",
    ):
        await build_from(node, f"{host}/public/app:1", tmp_path)
    assert len(Registry.asked) == seen
    node.insecure.entries = ["0.0.0.0/8"]
    await node.provide_image(make_run("t", "t", f"{host}/public/app:1"))
    assert node.store.pulled_digest(f"{host}/public/app:1")
    if runtime == "oci":
        await build_from(node, f"{host}/public/app:1", tmp_path)


@pytest.mark.parametrize(("first", "second"), [("oci", "docker"), ("docker", "oci")])
async def test_image_comes_from_peers_while_registry_is_down(
    start_node, hub: DockerRegistry, tmp_path: Path, first: str, second: str
) -> None:
    source, holder, asker = await start_node(), await start_node(first), await start_node(second)
    reference = await publish(source, write_image(tmp_path), f"{hub.address}/app:1")
    await holder.unpack(reference)
    hub.stop()
    dead = api.ImagePeerAddress(node_id="dead", address="127.0.0.1:9")
    asker.peers = (dead, holder.as_peer())
    await asker.unpack(reference)
    # The proof travels with the image.
    source.peers = (asker.as_peer(),)
    shutil.rmtree(source.store.layout.directory)
    await source.unpack(reference)


async def test_keeper_serves_an_image_that_docker_had_before(
    start_node, hub: DockerRegistry, tmp_path: Path
) -> None:
    asker, user, keeper = await start_node(), await start_node("docker"), await start_node("docker")
    reference = await publish(asker, write_image(tmp_path), f"{hub.address}/app:1")
    await user.unpack(reference)
    is_reported = asyncio.Event()
    keeper.store.changed = is_reported.set
    keeper.keep_for_services({reference: ""})
    await is_reported.wait()
    assert keeper.kept == [api.KeptImage(key=image_key(reference), is_served=True, has_proof=True)]
    hub.stop()
    asker.peers = (keeper.as_peer(),)
    await asker.unpack(reference)


async def test_tag_comes_from_a_manager_while_registry_is_silent(
    start_node, tmp_path: Path
) -> None:
    holder, asker = await start_node(), await start_node()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        tag = f"127.0.0.1:{silent.getsockname()[1]}/app:1"
        await holder.keep_new_image(tag)
        asker.peers = (holder.as_peer(is_manager=True),)
        await asker.unpack(tag)


async def test_image_comes_from_a_peer_after_the_login_expires(start_node, registry: str) -> None:
    holder, asker = await start_node(), await start_node()
    reference = f"{registry}/private/app:1@{Registry.tags['private/app:1']}"
    valid, expired = (Login("me", word).to_header(registry) for word in ("secret", "old"))
    await holder.provide_image(make_run("t", "t", reference, registry_auth=valid))
    run = make_run("t", "t", reference, registry_auth=expired)
    with pytest.raises(RuntimeRefused, match="refused the login"):
        await asker.provide_image(run)
    asker.peers = (holder.as_peer(),)
    await asker.provide_image(run)


async def test_peer_serves_only_the_image_of_the_ticket(
    start_node, hub: DockerRegistry, tmp_path: Path
) -> None:
    source, holder, asker = await start_node(), await start_node(), await start_node()
    private = await publish(source, write_image(tmp_path), f"{hub.address}/private:1")
    await holder.unpack(private)
    hub.stop()
    asker.peers, asker.allowed = (holder.as_peer(is_manager=True),), "other:1"
    with pytest.raises(RuntimeFailed, match=r"can't be reached .* No other node"):
        await asker.unpack(private)


async def test_worker_cannot_pass_off_another_image(
    start_node, hub: DockerRegistry, tmp_path: Path
) -> None:
    source, liar, asker = await start_node(), await start_node(), await start_node()
    tag = f"{hub.address}/app:1"
    reference = await publish(source, write_image(tmp_path), tag)
    await liar.unpack(reference)
    hub.stop()
    asker.peers = (liar.as_peer(),)
    honest = liar.store.layout.read_image(liar.store.layout.read_index()[0])
    liar.store.layout.blob_path(honest.layers[0]).write_bytes(b"evil")
    with pytest.raises(RuntimeFailed, match="No other node"):
        await asker.unpack(reference)

    for name in (reference, tag):
        await liar.keep_new_image(name)
        with pytest.raises(RuntimeFailed, match="No other node"):
            await asker.unpack(name)
    assert not await asker.store.list_images()

    asker.peers = (liar.as_peer(is_manager=True),)
    await asker.unpack(tag)


def a_layer(size_bytes: int = 16) -> bytes:
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as tar:
        add_entry(tar, Entry("version", secrets.token_bytes(size_bytes)))
    return packed.getvalue()


def digest_of(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


async def release(
    node: Node, name: str, layers: Sequence[bytes], suffix: str = "", claimed: Sequence[bytes] = ()
) -> str:
    """Push an image. Its configuration names the layers `claimed`, or else its real ones."""
    layout, blobs = node.store.layout, []
    config = {
        "architecture": go_architecture(platform.machine()),
        "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": [*map(digest_of, claimed or layers)]},
    }

    def write() -> list[Loaded]:
        for layer in layers:
            digest, size = layout.write_blob(io.BytesIO(_COMPRESS_BY_SUFFIX[suffix](layer)))
            blobs.append({"mediaType": LAYER_TYPE + suffix, "digest": digest, "size": size})
        return [Loaded(write_manifest(layout, io.BytesIO(json.dumps(config).encode()), blobs), [])]

    (image,) = await node.store.add_images(write)
    return await push_image(node, image, name)


def count_base_downloads(hub: DockerRegistry) -> int:
    """Count the large answers in the registry's access log. Nine words precede the size."""
    rows = (line.split() for line in hub.log.read_text().splitlines() if '] "GET /v2/' in line)
    return sum(int(row[9]) >= _BASE_BYTES for row in rows)


@pytest.mark.parametrize("suffix", _COMPRESS_BY_SUFFIX)
@pytest.mark.parametrize("runtime", ["oci", "docker"])
async def test_release_downloads_and_stores_only_new_layers(
    start_node, hub: DockerRegistry, runtime: str, suffix: str
) -> None:
    ci, node, base = await start_node(), await start_node(runtime), a_layer(_BASE_BYTES)
    await node.unpack(await release(ci, f"{hub.address}/web:1", [base, a_layer()], suffix))
    downloads = count_base_downloads(hub)
    await node.close()
    node = await start_node(runtime, node.folder)
    for name in ("web:2", "worker:1"):
        await node.unpack(await release(ci, f"{hub.address}/{name}", [base, a_layer()], suffix))
    assert count_base_downloads(hub) == downloads > 0
    assert tree_bytes(node.folder) // _BASE_BYTES == (runtime == "oci")


async def test_layers_of_0_4_0_are_reused_and_stored_once(start_node, hub: DockerRegistry) -> None:
    ci, node, base = await start_node(), await start_node(), a_layer(_BASE_BYTES)
    node.store.drop_layers = lambda: asyncio.sleep(0)
    await node.unpack(await release(ci, f"{hub.address}/web:1", [base, a_layer()], "+gzip"))
    await node.close()
    shutil.rmtree(node.store.layout.directory / "sources")
    assert tree_bytes(node.folder) // _BASE_BYTES == 2
    node = await start_node("oci", node.folder)
    await node.unpack(await release(ci, f"{hub.address}/web:2", [base, a_layer()], "+gzip"))
    assert (count_base_downloads(hub), tree_bytes(node.folder) // _BASE_BYTES) == (1, 1)


async def test_cluster_image_gets_the_blobs_of_pulled_layers(
    start_node, hub: DockerRegistry
) -> None:
    ci, node, base = await start_node(), await start_node(), a_layer(_BASE_BYTES)
    reference = await release(ci, f"{hub.address}/web:1", [base], "+gzip")
    await node.unpack(reference)

    async def changes() -> AsyncIterator[bytes]:
        yield a_layer()

    snapshot = Snapshot(changes(), node.store.pulled_digest(reference))
    contents = Mock(take_snapshot=lambda pause: nullcontext(snapshot))
    request = api.CommitContainerRequest(settings_json=b"{}")
    committed = await commit_container(node.store, contents, request)
    assert digest_of(base) in [blob.digest for blob in committed.blobs]
    await node.store.remove_local([LocalImage(committed.id)])
    await node.store.drop_layers()

    newer = await release(ci, f"{hub.address}/web:2", [base, a_layer()], "+gzip")
    await pull(node.runtime, node.store, api.PullImageRequest(reference=newer), node.insecure, [])
    await node.store.drop_layers()
    assert node.store.layout.has_blob(digest_of(base))
    assert count_base_downloads(hub) == 1


@pytest.mark.parametrize(("first", "second"), [("oci", "docker"), ("docker", "oci")])
async def test_peer_sends_only_new_layers(
    start_node, hub: DockerRegistry, first: str, second: str
) -> None:
    ci, holder, asker = await start_node(), await start_node(first), await start_node(second)
    base, top, sizes = a_layer(_BASE_BYTES), a_layer(), []
    # The layer on top stays, so Docker asks again for a layer that the node has dropped.
    releases = [await release(ci, f"{hub.address}/web:{n}", [base, a_layer(), top]) for n in "12"]
    spool_upload = asker.store.spool_upload

    async def measure_upload(portions, target: Path, *others) -> None:
        await spool_upload(portions, target, *others)
        sizes.append(tree_bytes(target.parent))

    asker.store.spool_upload, asker.peers = measure_upload, (holder.as_peer(),)
    for reference in releases:
        await holder.unpack(reference)
    hub.stop()
    for reference in releases:
        await asker.unpack(reference)
    assert [size // _BASE_BYTES for size in sizes] == [1, 0]
    assert not any(node.store.layout.has_blob(digest_of(base)) for node in (holder, asker))


@pytest.mark.parametrize("runtime", ["oci", "docker"])
async def test_lost_layer_is_downloaded_again(
    start_node, hub: DockerRegistry, runtime: str
) -> None:
    ci, node, base = await start_node(), await start_node(runtime), a_layer()
    # An old Docker can't pull zstd, so it gets these images through the node's store.
    first = await release(ci, f"{hub.address}/web:1", [base, a_layer()], "+zstd")
    second = await release(ci, f"{hub.address}/web:2", [base, a_layer()], "+zstd")
    await node.unpack(first)
    if runtime == "docker":
        await node.runtime.images.remove_added(await node.runtime.images.list_added())
    else:
        shutil.rmtree(node.folder / "oci" / "layers")
        with pytest.raises(RuntimeRefused, match="no longer on this node"):
            await node.unpack(second)
    await node.unpack(second)
    await node.unpack(first)


async def test_image_cannot_take_or_spoil_a_layer_by_a_claim(
    start_node, hub: DockerRegistry
) -> None:
    ci, node, private, own = await start_node(), await start_node(), a_layer(), a_layer()
    await node.unpack(await release(ci, f"{hub.address}/thief:1", [own]))
    spoiler = await release(ci, f"{hub.address}/thief:2", [own], claimed=[private])
    with pytest.raises(RuntimeRefused, match="is damaged"):
        await node.unpack(spoiler)
    await node.unpack(await release(ci, f"{hub.address}/victim:1", [private]))
    with pytest.raises(RuntimeRefused, match="is damaged"):
        await node.unpack(spoiler)


async def test_other_registry_must_send_a_known_layer(
    start_node, hub: DockerRegistry, tmp_path: Path
) -> None:
    ci, node, base = await start_node(), await start_node(), a_layer(_BASE_BYTES)
    other = DockerRegistry(tmp_path / "other")
    other.start()
    try:
        for registry in (hub, other):
            await node.unpack(await release(ci, f"{registry.address}/web:1", [base, a_layer()]))
            assert count_base_downloads(registry) == 1
    finally:
        other.stop()
