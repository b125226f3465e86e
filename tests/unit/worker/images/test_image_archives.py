"""Tests for importing and exporting image archives, including invalid ones."""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import io
import json
import os
import tarfile
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from swarm.host.background import cancel_and_wait, prepend
from swarm.images.layout import ImageDamaged, Layout
from swarm.model.images.manifests import INDEX_TYPES
from swarm.model.limits import PIECE_BYTES, REPORTED_IMAGES_MAX
from swarm.worker.api.image_peers import piece_to_send
from swarm.worker.images.archive import (
    load_archive,
    load_uncompressed,
    name_loaded,
    read_chunks,
    save_archives,
)
from swarm.worker.images.store import ImageStore
from swarm.worker.runtime.builtin_images.archive import Entry, add_entry, write_archive
from swarm.worker.runtime.driver import RuntimeRefused
from tests.support.waiting import WAIT_S

ENTRIES = [Entry("etc"), Entry("etc/x", b"content", mode=0o644)]


def load(layout: Layout, archive: Path) -> list[str]:
    return name_loaded(layout, load_archive(layout, archive))


@pytest.fixture
def archive(tmp_path: Path) -> Path:
    write_archive(tmp_path / "a.tar", "web:1", ENTRIES, {"Cmd": ["serve"]})
    return tmp_path / "a.tar"


@pytest.fixture
def layout(tmp_path: Path) -> Layout:
    return Layout(tmp_path / "images")


def rewritten(archive: Path, change: Any) -> Path:
    """Copy an archive, passing each member through `change`, which returns None to drop it."""
    target = archive.with_name("changed.tar")
    with tarfile.open(archive) as source, tarfile.open(target, "w") as tar:
        for member in source.getmembers():
            content = source.extractfile(member)
            if content is None:
                tar.addfile(member)
                continue
            data = change(member.name, content.read())
            if data is not None:
                member.size = len(data)
                tar.addfile(member, io.BytesIO(data))
    return target


async def test_blobs_of_incomplete_image_expire(archive: Path, layout: Layout):
    """Cancelled downloads and crashed agents leave blobs that no image references."""
    (whole,) = await ImageStore(layout).load(archive)
    old, _ = layout.write_blob(io.BytesIO(b"old"))
    new, _ = layout.write_blob(io.BytesIO(b"new"))
    for digest in (old, *(blob.digest for blob in whole.blobs)):
        os.utime(layout.blob_path(digest), (0, 0))
    await ImageStore(layout).prune(3600)
    assert not layout.has_blob(old)
    assert layout.has_blob(new)
    assert all(layout.has_blob(blob.digest) for blob in whole.blobs)


async def test_a_pulled_image_that_cannot_be_kept_takes_no_room(archive: Path, layout: Layout):
    archive = rewritten(archive, lambda name, data: None if "layer" in name else data)
    with pytest.raises(RuntimeRefused, match="can't be used"):
        await ImageStore(layout).keep_pulled(lambda: load_uncompressed(layout, archive), "web:1")
    assert not [path for path in layout.directory.rglob("*") if path.is_file()]


def test_the_same_content_makes_the_same_archive(archive: Path, tmp_path: Path):
    write_archive(tmp_path / "b.tar", "web:1", ENTRIES, {"Cmd": ["serve"]})
    assert (tmp_path / "b.tar").read_bytes() == archive.read_bytes()


def test_loaded_images_are_found_by_name_and_digest(archive: Path, layout: Layout):
    assert load(layout, archive) == ["web:1"]
    found = layout.find_image("docker.io/library/web:1")
    assert found is not None
    image = layout.read_image(found)
    assert image.config["config"] == {"Cmd": ["serve"]}
    assert len(image.layers) == 1
    assert layout.find_image(f"other@{image.digest}") == found
    assert layout.find_image("web:2") is None
    assert layout.find_image("No Name") is None


def test_a_saved_archive_keeps_the_digest_and_is_both_kinds(
    archive: Path, layout: Layout, tmp_path: Path
):
    load(layout, archive)
    found = layout.find_image("web:1")
    assert found is not None
    save_archives(layout, [(found, ["web:1"])], tmp_path / "saved.tar")
    other = Layout(tmp_path / "other")
    assert load(other, tmp_path / "saved.tar") == ["web:1"]
    again = other.find_image("web:1")
    assert again is not None
    assert again["digest"] == found["digest"]
    only_docker = rewritten(
        tmp_path / "saved.tar", lambda name, data: None if name == "index.json" else data
    )
    third = Layout(tmp_path / "third")
    assert load(third, only_docker) == ["web:1"]


def test_a_saved_archive_has_the_full_name_for_containerd(archive: Path, layout: Layout) -> None:
    (loaded,) = load_archive(layout, archive)
    save_archives(layout, [(loaded.descriptor, ["web:1"])], archive)
    with tarfile.open(archive) as tar:
        index = tar.extractfile("index.json")
        assert index is not None
        (entry,) = json.load(index)["manifests"]
    assert entry["annotations"]["io.containerd.image.name"] == "docker.io/library/web:1"


def test_a_name_moves_to_the_newer_image(archive: Path, layout: Layout, tmp_path: Path):
    load(layout, archive)
    write_archive(tmp_path / "b.tar", "web:1", [Entry("other")], {})
    load(layout, tmp_path / "b.tar")
    assert len(layout.read_index()) == 1
    found = layout.find_image("web:1")
    assert found is not None
    assert layout.read_image(found).config["config"] == {}
    layout.remove_unreachable()
    layout.read_image(found)


def test_unreferenced_blobs_are_removed(archive: Path, layout: Layout, tmp_path: Path):
    load(layout, archive)
    layout.write_index([])
    layout.remove_unreachable()
    assert list((tmp_path / "images" / "blobs" / "sha256").iterdir()) == []


def test_not_an_archive(layout: Layout, tmp_path: Path):
    (tmp_path / "x").write_bytes(b"nothing" * 500)
    with pytest.raises(ImageDamaged):
        load(layout, tmp_path / "x")
    with tarfile.open(tmp_path / "y.tar", "w") as tar:
        tar.addfile(tarfile.TarInfo("readme"))
    with pytest.raises(ImageDamaged, match="neither"):
        load(layout, tmp_path / "y.tar")
    assert layout.read_index() == []


def test_a_missing_layer(archive: Path, layout: Layout):
    changed = rewritten(archive, lambda name, data: None if "layer.tar" in name else data)
    with pytest.raises(ImageDamaged, match="missing"):
        load(layout, changed)
    assert layout.read_index() == []


def test_a_changed_blob_is_noticed(archive: Path, layout: Layout, tmp_path: Path):
    load(layout, archive)
    found = layout.find_image("web:1")
    assert found is not None
    save_archives(layout, [(found, ["web:1"])], tmp_path / "saved.tar")
    layer = layout.read_image(found).layers[0].partition(":")[2]
    changed = rewritten(
        tmp_path / "saved.tar", lambda name, data: data + b"x" if layer in name else data
    )
    with pytest.raises(ImageDamaged, match="damaged"):
        load(Layout(tmp_path / "other"), changed)


def test_a_digest_that_is_a_path_is_refused(layout: Layout, tmp_path: Path):
    evil = {"mediaType": "x", "digest": "sha256:../../../../etc/passwd", "size": 1}
    with tarfile.open(tmp_path / "evil.tar", "w") as tar:
        for name, data in {
            "oci-layout": b"{}",
            "index.json": json.dumps({"manifests": [evil]}).encode(),
        }.items():
            info = tarfile.TarInfo(name)
            info.size = len(data)
            tar.addfile(info, io.BytesIO(data))
    with pytest.raises(ImageDamaged, match="digest"):
        load(layout, tmp_path / "evil.tar")


def _json(value: object) -> bytes:
    return json.dumps(value).encode()


def _docker(config: object, **more: object) -> dict[str, bytes]:
    image = {"Config": "c", "Layers": [], **more}
    return {"manifest.json": _json([image]), "c": _json(config)}


_DEEP = b"[" * 100_000 + b"]" * 100_000
_NONE = {"rootfs": {"diff_ids": []}}
HOSTILE = {
    "an index that is a list": {"oci-layout": b"{}", "index.json": b"[]"},
    "a digest that is a number": {
        "oci-layout": b"{}",
        "index.json": _json({"manifests": [{"digest": 5}]}),
    },
    "an index without an end": {"oci-layout": b"{}", "index.json": _DEEP},
    "a config without an end": {**_docker(_NONE), "c": _DEEP},
    "a config that is a list": _docker([]),
    "a rootfs that is nothing": _docker({"rootfs": None}),
    "settings that are a list": _docker({**_NONE, "config": [1]}),
    "a name that is a number": _docker(_NONE, RepoTags=[5]),
}


def an_oci_archive(config: dict[str, Any], **padding: str) -> dict[str, bytes]:
    """Return the files of a valid OCI archive whose manifest has the extra `padding` fields."""
    files: dict[str, bytes] = {"oci-layout": b"{}"}

    def put(content: bytes) -> dict[str, Any]:
        value = hashlib.sha256(content).hexdigest()
        files[f"blobs/sha256/{value}"] = content
        return {"mediaType": "x", "digest": f"sha256:{value}", "size": len(content)}

    manifest = put(_json({"config": put(_json(config)), "layers": [], **padding}))
    files["index.json"] = _json({"manifests": [manifest]})
    return files


HOSTILE["a manifest as large as a layer"] = an_oci_archive(_NONE, padding="x" * (2 << 20))


@pytest.mark.parametrize("kind", [tarfile.SYMTYPE, tarfile.LNKTYPE])
@pytest.mark.parametrize("target", ["/etc/passwd", "../../../../etc/passwd"])
@pytest.mark.parametrize("oci", [False, True])
async def test_member_that_escapes_the_archive_is_rejected(
    kind: bytes, target: str, oci: bool, tmp_path: Path
) -> None:
    files = an_oci_archive(_NONE) if oci else _docker(_NONE, Layers=["c"])
    victim = next(name for name in files if oci == name.startswith("blobs") and "json" not in name)
    path = tmp_path / "hostile.tar"
    with tarfile.open(path, "w") as tar:
        for name, content in files.items():
            info = tarfile.TarInfo(name)
            info.size = len(content)
            if name == victim:
                info.type, info.linkname, info.size = kind, target, 0
            tar.addfile(info, io.BytesIO(content))
    layout = Layout(tmp_path / "layout")
    with pytest.raises(RuntimeRefused, match="cannot load the image: "):
        await ImageStore(layout).load(path)
    assert [p for p in (tmp_path / "layout").rglob("*") if p.is_file()] == []


@pytest.mark.parametrize("what", HOSTILE)
async def test_malformed_archive_is_refused_and_cleaned_up(what: str, tmp_path: Path) -> None:
    path = tmp_path / "hostile.tar"
    with tarfile.open(path, "w") as tar:
        for name, content in HOSTILE[what].items():
            info = tarfile.TarInfo(name)
            info.size = len(content)
            tar.addfile(info, io.BytesIO(content))
    layout = Layout(tmp_path / "layout")
    with pytest.raises(RuntimeRefused, match="cannot load the image: "):
        await ImageStore(layout).load(path)
    assert layout.read_index() == []
    assert [p for p in (tmp_path / "layout").rglob("*") if p.is_file()] == []


async def split(content: bytes, size: int) -> AsyncIterator[bytes]:
    for start in range(0, len(content), size):
        yield content[start : start + size]


@pytest.mark.parametrize(("compress", "size"), [(bytes, 700_001), (gzip.compress, 1)])
async def test_upload_is_stored_like_a_file(compress: Any, size: int, tmp_path: Path) -> None:
    entries = [Entry("big", bytes(range(251)) * 9000)]
    write_archive(path := tmp_path / "a.tar", "web:1", entries, {})
    store = ImageStore(Layout(tmp_path / "uploaded"))
    (image,) = await store.load_upload(split(compress(path.read_bytes()), size), 0)
    assert [image] == await ImageStore(Layout(tmp_path / "loaded")).load(path)
    for blob in image.blobs:
        content = store.layout.blob_path(blob.digest).read_bytes()
        assert blob.digest == f"sha256:{hashlib.sha256(content).hexdigest()}"
        pieces = [hashlib.sha256(piece).digest() async for piece in split(content, PIECE_BYTES)]
        assert store.layout.piece_list(blob.digest) == b"".join(pieces)
    assert not any(store.layout.scratch.iterdir())


@pytest.mark.parametrize("size", [1, 9 << 20])
async def test_blobs_are_synced_before_the_index_names_them(
    size: int, tmp_path: Path, layout: Layout, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_archive(archive := tmp_path / "a.tar", "web:1", [Entry("file", bytes(size))], {})
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    (image,) = await ImageStore(layout).load_upload(read_chunks(archive), 0)
    paths = [layout.blob_path(blob.digest) for blob in image.blobs]
    before = synced[: synced.index((layout.directory / "index.json").stat().st_ino)]
    assert {path.stat().st_ino for path in (*paths, paths[0].parent)} <= set(before)


async def test_interrupted_upload_leaves_nothing(archive: Path, layout: Layout) -> None:
    store, is_sent = ImageStore(layout), asyncio.Event()
    start = (await asyncio.to_thread(archive.read_bytes))[:5000]
    with pytest.raises(RuntimeRefused, match="incomplete"):
        await store.load_upload(split(start, 1000), 0)

    async def stall() -> AsyncIterator[bytes]:
        yield start
        is_sent.set()
        await asyncio.Future()

    loading = asyncio.create_task(store.load_upload(stall(), 0))
    await is_sent.wait()
    # Other work on the store doesn't wait for the sender.
    await store.prune()
    await cancel_and_wait(loading)
    assert [path for path in layout.directory.rglob("*") if path.is_file()] == []


@pytest.mark.parametrize(
    ("kind", "target"), [(tarfile.SYMTYPE, "../a/l"), (tarfile.LNKTYPE, "a/l")]
)
def test_repeated_layer_may_be_a_link(
    kind: bytes, target: str, layout: Layout, tmp_path: Path
) -> None:
    digest = f"sha256:{hashlib.sha256(bytes(1024)).hexdigest()}"
    files = _docker({"rootfs": {"diff_ids": [digest] * 2}}, Layers=["a/l", "b/l"])
    with tarfile.open(tmp_path / "a.tar", "w") as tar:
        for name, content in {**files, "./a/l": bytes(1024)}.items():
            add_entry(tar, Entry(name, content))
        link = tarfile.TarInfo("b/l")
        link.type, link.linkname = kind, target
        tar.addfile(link)
    (loaded,) = load_archive(layout, tmp_path / "a.tar")
    assert layout.read_image(loaded.descriptor).layers == (digest, digest)


async def test_damaged_layer_of_a_docker_archive_is_refused(archive: Path, layout: Layout) -> None:
    archive = rewritten(archive, lambda _, data: data.replace(b"content", b"kontent"))
    with pytest.raises(RuntimeRefused, match=r"layer sha256:\w+ is damaged"):
        await ImageStore(layout).load(archive)
    assert not [path for path in layout.directory.rglob("*") if path.is_file()]


def test_file_may_be_listed_twice(archive: Path, layout: Layout) -> None:
    """`find . | tar -c -T -` writes such archives."""
    with tarfile.open(archive, "a") as tar:
        for name in [member.name for member in tar.getmembers() if member.isreg()]:
            link = tarfile.TarInfo(name)
            link.type, link.linkname = tarfile.LNKTYPE, name
            tar.addfile(link)
    assert load(layout, archive) == ["web:1"]


async def test_export_survives_the_removal_of_its_image(archive: Path, layout: Layout) -> None:
    store = ImageStore(layout)
    (image,) = await store.load(archive)
    chunks = store.export([(image.id, ["web:1"])])
    first = await anext(chunks)
    await store.remove_local(await store.list_images())
    other = ImageStore(Layout(archive.with_name("other")))
    assert await other.load_upload(prepend(first, chunks), 0) == [image]
    assert await store.prune()


async def test_a_link_to_itself_in_an_archive_is_refused(tmp_path: Path) -> None:
    with tarfile.open(tmp_path / "a.tar", "w") as tar:
        info = tarfile.TarInfo("manifest.json")
        info.type, info.linkname = tarfile.SYMTYPE, "manifest.json"
        tar.addfile(info)
    with pytest.raises(RuntimeRefused, match="cannot load the image: "):
        await ImageStore(Layout(tmp_path / "layout")).load(tmp_path / "a.tar")


async def test_cancelled_change_holds_the_lock_until_it_ends(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    begun, gate, order = threading.Event(), threading.Event(), []

    def first() -> None:
        begun.set()
        gate.wait(WAIT_S)
        order.append("first")

    broken_off = asyncio.create_task(layout.run_locked(first))
    await asyncio.to_thread(begun.wait, WAIT_S)
    broken_off.cancel()
    second = asyncio.create_task(layout.run_locked(lambda: order.append("second")))
    await asyncio.sleep(0)
    gate.set()
    await second
    assert order == ["first", "second"]
    assert broken_off.cancelled()


@pytest.mark.parametrize(
    "settings", [{"Env": 5}, {"Cmd": [[]]}, {"Volumes": ["/a"]}, {"User": "x" * (5 << 20)}]
)
def test_image_with_invalid_settings_is_refused(tmp_path: Path, layout: Layout, settings: Any):
    write_archive(tmp_path / "a.tar", "web:1", ENTRIES, settings)
    with pytest.raises(ImageDamaged):
        load(layout, tmp_path / "a.tar")


def test_nested_indexes_are_read_once(tmp_path: Path, layout: Layout):
    files = {"oci-layout": b"{}"}
    listed: list[dict[str, str]] = []
    for _ in range(20):
        index = json.dumps({"manifests": listed * 10}).encode()
        digest = hashlib.sha256(index).hexdigest()
        files[f"blobs/sha256/{digest}"] = index
        listed = [{"digest": f"sha256:{digest}", "mediaType": min(INDEX_TYPES)}]
    files["index.json"] = json.dumps({"manifests": listed}).encode()
    with tarfile.open(tmp_path / "a.tar", "w") as tar:
        for name, data in files.items():
            add_entry(tar, Entry(name, data))
    with pytest.raises(ImageDamaged, match="has no version for"):
        load(layout, tmp_path / "a.tar")


def test_headers_of_all_members_are_limited_together(tmp_path: Path, layout: Layout):
    member = tarfile.TarInfo("x" * 1_000_000).tobuf(tarfile.GNU_FORMAT)
    (tmp_path / "a.tar").write_bytes(gzip.compress(member) * 100)
    with pytest.raises(ImageDamaged, match="too many files or headers"):
        load(layout, tmp_path / "a.tar")


async def test_piece_beyond_a_blob_is_not_taken_for_damage(layout: Layout):
    digest, _ = layout.write_blob(io.BytesIO(b"one piece"))
    with pytest.raises(RuntimeRefused, match="has no piece 1"):
        piece_to_send(ImageStore(layout), digest, 1)


def test_node_with_too_many_images_reports_the_newest(layout: Layout) -> None:
    digests = [f"sha256:{number:064}" for number in range(REPORTED_IMAGES_MAX + 1)]
    layout.pin_image(*({"digest": digest} for digest in digests))
    assert ImageStore(layout, lambda: None).newest_digests() == digests[1:]
