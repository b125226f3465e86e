"""Tests for builds on the layers that the node has unpacked."""

from __future__ import annotations

import errno
import hashlib
import io
import json
import os
import socket
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from swarm import api
from swarm.host.sockets.unix_path import short_path
from swarm.host.trees import tree_bytes
from swarm.images.layout import StoredImage
from swarm.worker.builds.layer_mounts import LayerMounts
from swarm.worker.drivers.docker import loopback_registry
from swarm.worker.drivers.docker.images import DockerImages
from swarm.worker.drivers.oci.images import layer_name
from swarm.worker.runtime.builtin_images.archive import Entry, add_entry, write_images
from swarm.worker.runtime.mounts import read_host_mounts
from tests.support.agent.builder import Builder, hide_engine_folders, open_builder
from tests.support.needs import OCI, needs

pytestmark = needs(*OCI, "dockerd")

_LARGE_BYTES = 20 << 20


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Builder]:
    async with open_builder(tmp_path) as builder:
        yield builder


def make_layer(*entries: Entry) -> bytes:
    with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w") as tar:
        for entry in entries:
            add_entry(tar, entry)
    return buffer.getvalue()


def read_image(node: Builder, digest: str) -> StoredImage:
    return node.store.layout.read_image(node.store.get_descriptor(digest))


async def add_base(node: Builder, name: str, *layers: bytes) -> StoredImage:
    """Store an image that has these layers on top of `base:1`."""
    base = read_image(node, node.id_by_base["base:1"])
    layers = (node.store.layout.blob_path(base.layers[0]).read_bytes(), *layers)
    diff_ids = [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in layers]
    rootfs = {"type": "layers", "diff_ids": diff_ids}
    config = base.config | {"rootfs": rootfs, "history": [{"comment": name}] * len(layers)}
    path = node.context.with_name("a.tar")
    write_images(path, {name: json.dumps(config).encode()}, layers)
    node.id_by_base[name] = (await node.store.load(path))[0].id
    return read_image(node, node.id_by_base[name])


def list_top_layer(node: Builder, image: api.Image) -> set[str]:
    with tarfile.open(node.store.layout.blob_path(node.list_layers(image)[-1])) as tar:
        return {name for name in tar.getnames() if name.startswith("app/")}


@pytest.mark.parametrize("way", ["folders", "push", "save"])
async def test_base_is_neither_copied_nor_exported(
    node: Builder, way: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if way != "folders":
        hide_engine_folders(monkeypatch)
    if way == "save":
        unreachable = ("127.0.0.9", 0)
        monkeypatch.setattr(loopback_registry, "_listen", lambda: socket.create_server(unreachable))
    files = make_layer(Entry("app"), Entry("app/large", bytes(_LARGE_BYTES)), Entry("app/a", b"a"))
    base = await add_base(node, "big:1", files)
    written_at = node.store.layout.blob_path(base.layers[1]).stat().st_mtime_ns

    image = await node.build("FROM big:1\nRUN cd /app; wc -c <large; rm large; echo b >>a")

    assert str(_LARGE_BYTES) in node.output
    assert tree_bytes(node.node_builder.folder) < _LARGE_BYTES
    built = read_image(node, image.id)
    assert (built.layers[:2], built.diff_ids[:2]) == (base.layers, base.diff_ids)
    assert node.store.layout.blob_path(base.layers[1]).stat().st_mtime_ns == written_at
    assert list_top_layer(node, image) == {"app/.wh.large", "app/a"}
    lent = tmp_path / "oci/layers" / layer_name(base.diff_ids[1])
    assert (lent / "app/a").read_bytes() == b"a"
    assert (lent / "app/large").exists()
    await node.runtime.images.unpack(f"built@{image.id}")  # This checks the new layer's digest.


def find_in_sandbox(node: Builder, name: str) -> list[Path]:
    """Return the files with this name that the admins' engine sees at the top of its layers."""
    (listener,) = node.node_builder.folder.glob("engines/admins/build-*/socket/docker.sock")
    with short_path(listener) as path, socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
        pid = client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)
    return list(Path(f"/proc/{pid}/root/storage/overlay2").glob(f"*/diff/{name}"))


async def test_builder_can_only_read_and_only_its_bases(node: Builder) -> None:
    await add_base(node, "mine:1", make_layer(Entry("mine", b"1")))
    await add_base(node, "other:1", make_layer(Entry("other", b"2")))
    await node.build("FROM other:1", confined_user_id="other")
    await node.build("FROM mine:1")
    (mine,) = find_in_sandbox(node, "mine")
    with pytest.raises(OSError, match=os.strerror(errno.EROFS)):
        mine.write_bytes(b"changed")
    assert not find_in_sandbox(node, "other")
    assert not [path for path in read_host_mounts() if node.node_builder.folder in path.parents]


async def test_whiteouts_and_repeated_layers_show_as_in_a_task(node: Builder) -> None:
    first = make_layer(Entry("app"), Entry("app/back", b"1"))
    second = make_layer(Entry("app/gone", b""), Entry("dir"), Entry("dir/old", b""))
    third = make_layer(
        *(Entry(name, b"") for name in ("app/.wh.gone", "app/.wh.back", "dir/.wh..wh..opq"))
    )
    await add_base(node, "short:1", first, second)
    await add_base(node, "long:1", first, second, third, first)
    await node.build("FROM long:1\nRUN echo long $(find /app /dir -type f)")
    assert "long /app/back\n" in node.output
    image = await node.build("FROM scratch\nCOPY --from=short:1 /app /app")
    assert list_top_layer(node, image) == {"app/back", "app/gone"}


async def test_base_returns_after_a_restart_or_a_cleanup(node: Builder, tmp_path: Path) -> None:
    layer = make_layer(Entry("word", b"found\n"))
    base = await add_base(node, "again:1", layer)
    first = await node.build("FROM again:1\nRUN cat /word")
    await node.node_builder.close()
    assert (await node.build("FROM again:1\nRUN cat /word")).id == first.id
    await node.build("FROM again:1\nRUN cat /word; : restarted")
    assert "found" in node.output.splitlines()

    images = await node.store.list_images()
    await node.store.remove_local([one for one in images if one.id != node.id_by_base["base:1"]])
    await node.runtime.images.prune()
    assert not (tmp_path / "oci/layers" / layer_name(base.diff_ids[1])).exists()
    await add_base(node, "again:1", layer)
    await node.build("FROM again:1\nRUN cat /word; : cleaned")
    assert "found" in node.output.splitlines()
    assert "Unpacking" not in node.output
    assert (await node.build("FROM again:1\nRUN cat /word")).id == first.id


async def test_base_that_is_removed_during_the_build_stays(
    node: Builder, monkeypatch: pytest.MonkeyPatch
) -> None:
    await add_base(node, "brief:1", make_layer(Entry("word", b"found")))
    mount_layers = LayerMounts.mount_layers

    async def remove_and_mount(mounts: LayerMounts, layers: dict[str, Path]) -> None:
        await node.store.remove_local(await node.store.list_images())
        await node.runtime.images.prune()
        await mount_layers(mounts, layers)

    monkeypatch.setattr(LayerMounts, "mount_layers", remove_and_mount)
    files = node.read_files(await node.build("FROM brief:1\nRUN cp /word /copy"))
    assert files["word"][2] == files["copy"][2] == b"found"


@pytest.mark.parametrize("obstacle", ["an old kernel", "another storage driver"])
async def test_engine_gets_a_copy_if_it_cannot_borrow(
    node: Builder, obstacle: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if obstacle == "an old kernel":
        monkeypatch.setattr(LayerMounts, "mount_layers", AsyncMock(side_effect=OSError("ENOSYS")))
    else:
        monkeypatch.setattr(DockerImages, "list_layer_folders", AsyncMock(return_value=[]))
    lines = await node.run_steps("RUN echo ran")
    assert {"Unpacking base", "ran"} <= set(lines)
    # The copy keys the cache, so it stays in use.
    monkeypatch.undo()
    assert "ran" not in await node.run_steps("RUN echo ran")


async def test_engine_gets_a_copy_of_a_layer_that_only_it_can_unpack(node: Builder) -> None:
    # The kernel refuses this attribute for a FIFO, and Docker ignores that.
    fifo = tarfile.TarInfo("fifo")
    fifo.type, fifo.pax_headers = tarfile.FIFOTYPE, {"SCHILY.xattr.user.note": "1"}
    await add_base(node, "odd:1", fifo.tobuf() + make_layer(Entry("word", b"found")))
    image = await node.build("FROM scratch\nCOPY --from=odd:1 /word /")
    assert "Unpacking odd" in node.output
    assert node.read_files(image)["word"][2] == b"found"


async def test_empty_and_unpadded_layers_are_lent(node: Builder) -> None:
    await add_base(node, "unpadded:1", b"", make_layer(Entry("word", b"found")).rstrip(b"\0"))
    image = await node.build("FROM scratch\nCOPY --from=unpadded:1 /word /")
    assert "Unpacking" not in node.output
    assert node.read_files(image)["word"][2] == b"found"
