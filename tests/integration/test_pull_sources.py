"""Tests for pulls with zstd, without TLS and from peers, with real skopeo and Docker."""

from __future__ import annotations

import asyncio
import secrets
import shutil
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest

from swarm import api
from swarm.images.layout import Layout
from swarm.model.images.login import Login
from swarm.model.images.reference import image_key
from swarm.security.certificates import Role, create_root
from swarm.security.tickets import issue_ticket
from swarm.worker.api.guard import Guard
from swarm.worker.api.image_peers import ImagePeer
from swarm.worker.api.server import AgentServer
from swarm.worker.images.fetcher import UnknownImage
from swarm.worker.images.node import NodeImages
from swarm.worker.images.push import push
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive
from swarm.worker.runtime.docker.runtime import DockerRuntime
from swarm.worker.runtime.driver import Identity, RuntimeFailed, RuntimeRefused
from swarm.worker.runtime.oci.runtime import OciRuntime
from tests.support.agent.builder import Builder
from tests.support.agent.image_node import a_node_bundle
from tests.support.agent.runtimes import make_run
from tests.support.docker.registry import DockerRegistry, skopeo
from tests.support.images.registry import Registry
from tests.support.needs import needs

pytestmark = needs("root", "skopeo", "dockerd")

# Only the key of a ticket's signer counts, and not its root.
_MANAGER_ID, _MANAGER = a_node_bundle(create_root("cluster", now=datetime.now(UTC)), Role.MANAGER)


class Node(NodeImages):
    """A node's images. Its managers name `peers`, with a ticket for the image `allowed`."""

    peers: tuple[api.ImagePeerAddress, ...] = ()
    allowed = ""
    port = 0

    def __init__(self, folder: Path, root, docker: Path | None) -> None:
        self.id, bundle = a_node_bundle(root)
        layout, identity = Layout(folder / "images"), Identity("cluster", self.id)
        self.runtime = (
            DockerRuntime(identity, str(docker), folder / "docker")
            if docker
            else OciRuntime(identity, folder / "oci", layout=layout)
        )
        super().__init__(layout, self.id, self.runtime, lambda: bundle, lambda: None)
        guard = Guard("cluster", lambda: bundle)
        guard.trust_managers([_MANAGER_ID])
        self.server = AgentServer(guard, lambda: bundle, ImagePeer(self.runtime, self.store, guard))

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
            (layer,) = await self.runtime.images.unpack_layers(stored)
            assert (layer / "version").is_file()
        else:
            assert await self.runtime.images.has(image)


@pytest.fixture
async def start_node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator:
    root = create_root("cluster", now=datetime.now(UTC))

    async def start(runtime: str = "oci") -> Node:
        is_docker = runtime == "docker"
        docker = await asyncio.to_thread(request.getfixturevalue, "dockerd") if is_docker else None
        node = Node(tmp_path / secrets.token_hex(4), root, docker)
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
    request = api.PushImageRequest(reference=name, digest=image.id)
    async for _ in push(node.store, request, node.insecure):
        pass
    return f"{name}@{image.id}"


async def build_from(node: Node, base: str, folder: Path) -> None:
    await Builder(node, folder / "context").build(f"FROM {base}\nLABEL a=b\n")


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
        builder = Builder(node, tmp_path / "context")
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
        await holder.store.keep_pulled(write_image(tmp_path), tag)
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
    with liar.store.layout.blob_path(honest.layers[0]).open("r+b") as layer:
        layer.write(b"evil")
    with pytest.raises(RuntimeFailed, match="No other node"):
        await asker.unpack(reference)

    for name in (reference, tag):
        await liar.store.keep_pulled(write_image(tmp_path), name)
        with pytest.raises(RuntimeFailed, match="No other node"):
            await asker.unpack(name)
    assert not await asker.store.list_images()

    asker.peers = (liar.as_peer(is_manager=True),)
    await asker.unpack(tag)
