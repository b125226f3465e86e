"""Tests for the images that a node keeps when it leaves its cluster."""

from functools import partial
from pathlib import Path

from swarm import api
from swarm.images.former import list_former
from swarm.images.layout import Layout
from swarm.node.state import StateFolder
from swarm.worker.images.archive import load_uncompressed
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.builtin_images.archive import Entry, write_archive


def write_image(folder: Path, name: str) -> Path:
    write_archive(folder / "image.tar", name, [Entry("name", name.encode())], {})
    return folder / "image.tar"


async def test_named_images_outlive_the_cluster(tmp_path: Path) -> None:
    folder = StateFolder(tmp_path / "state")
    store = ImageStore(Layout(folder.images))
    (loaded,), (tagged,), (dangling,) = [
        await store.load(write_image(tmp_path, name)) for name in ("a:1", "b:1", "c:1")
    ]
    write = partial(load_uncompressed, store.layout, write_image(tmp_path, "private:1"))
    await store.keep_pulled(write, "private:1")
    tagged.names[:] = ["b:2", "nginx:1"]
    tagged.registry_digests["nginx:1"] = "sha256:1"
    await store.record_names([tagged, api.Image(id=dangling.id)])
    (folder.worker / "agent.db").touch()

    for _ in ("leave", "init"):
        folder.forget_all()
        assert list_former(store.layout) == [loaded, tagged]
    assert list(folder.worker.iterdir()) == [folder.images]
    assert not store.pinned_digests()
    assert not store.layout.has_blob(dangling.id)
    assert not store.pulled_digest("private:1")
    assert store.pulled_digest("a:1") == loaded.id

    # The next cluster takes an image over, and can then remove it.
    await store.adopt_image(loaded)
    await store.record_names([loaded])
    assert list_former(store.layout) == [tagged]
    assert store.pinned_digests() == [loaded.id]


def test_damaged_index_does_not_block_leaving(tmp_path: Path) -> None:
    folder = StateFolder(tmp_path)
    folder.images.mkdir(parents=True)
    (folder.images / "index.json").write_text("{")
    folder.forget_all()
    assert not folder.worker.exists()
