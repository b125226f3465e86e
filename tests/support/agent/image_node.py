"""Run only a node's image store and image server, for tests of copying between nodes.

The process reads JSON lines from stdin: first its settings, then the images to fetch.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import sys
from pathlib import Path
from typing import Any

from swarm import api
from swarm.images.layout import Layout
from swarm.security.certificates import (
    KeyPair,
    Role,
    create_request,
    key_id_of_request,
)
from swarm.security.node_keys import NodeBundle
from swarm.security.tls import node_channel
from swarm.worker.api import image_peers
from swarm.worker.api.guard import Guard
from swarm.worker.api.image_peers import ImagePeer
from swarm.worker.api.server import AgentServer
from swarm.worker.images.fetcher import ImageFetcher
from swarm.worker.images.store import ImageStore
from tests.support.bundles import issue_bundle
from tests.support.fakes.runtime import FakeRuntime


def a_node_bundle(root: KeyPair, role: Role = Role.WORKER) -> tuple[str, NodeBundle]:
    keys = create_request()
    return key_id_of_request(keys.csr_pem), issue_bundle(root, role, "cluster", keys=keys)


def say(**line: object) -> None:
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


def lie() -> None:
    """Make this node flip one bit in every piece of an image that it serves."""
    right = image_peers.piece_to_send

    def wrong(store: ImageStore, blob: str, number: int) -> bytes:
        data = bytearray(right(store, blob, number) or b"")
        data[len(data) // 2] ^= 1
        return bytes(data)

    image_peers.piece_to_send = wrong


async def main() -> None:
    lines = asyncio.StreamReader(limit=1 << 24)
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(lines), sys.stdin
    )
    settings: dict[str, Any] = json.loads(await lines.readline())
    bundle = NodeBundle(*(settings[part].encode() for part in ("key", "certificate", "root")))
    if settings["lies"]:
        lie()
    store = ImageStore(Layout(Path(settings["folder"])))
    found = api.FindImageResponse()

    async def find(digest: str) -> api.FindImageResponse:
        assert digest == found.image.id
        return found

    fetcher = ImageFetcher(
        store, settings["node_id"], find, lambda address, node: node_channel(address, node, bundle)
    )
    guard = Guard(settings["cluster_id"], lambda: bundle)
    guard.trust_managers([settings["manager_id"]])
    server = AgentServer(guard, lambda: bundle, ImagePeer(FakeRuntime(), store, guard))
    port = await server.start(settings["host"])
    images = await store.load(Path(settings["archive"])) if settings["archive"] else []
    say(port=port, image=images[0].SerializeToString().hex() if images else "")
    async for line in lines:
        take = json.loads(line)
        found.image.CopyFrom(api.Image.FromString(bytes.fromhex(take["image"])))
        found.ticket = bytes.fromhex(take["ticket"])
        found.peers.extend(api.ImagePeerAddress(node_id=i, address=a) for i, a in take["peers"])
        watching = asyncio.create_task(tell_of_half(store))
        await fetcher.ensure_image(found.image.id)
        watching.cancel()
        say(
            event="done",
            digests={blob.digest: digest(store, blob.digest) for blob in found.image.blobs},
        )
    await server.stop()


async def tell_of_half(store: ImageStore) -> None:
    async with store.news:
        await store.news.wait_for(
            lambda: sum(len(partial.here) for partial in store.partial.values()) >= 50
        )
    say(event="half")


def digest(store: ImageStore, blob: str) -> str:
    return f"sha256:{hashlib.sha256(store.layout.blob_path(blob).read_bytes()).hexdigest()}"


if __name__ == "__main__":
    asyncio.run(main())
