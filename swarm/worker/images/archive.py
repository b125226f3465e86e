"""Import and export images as `docker save` or OCI archives."""

from __future__ import annotations

import asyncio
import gzip
import io
import json
import tarfile
import tempfile
from collections.abc import AsyncIterator, Callable, Collection, Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, BinaryIO, cast

from swarm.host.uninterrupted import open_in_thread
from swarm.images.compression import DAMAGED_STREAM, GZIP_MAGIC, LayerReader, open_decompressed
from swarm.images.layout import (
    COPY_BYTES,
    MALFORMED,
    NAME,
    Descriptor,
    ImageDamaged,
    Layout,
)
from swarm.images.room import DISK_FULL_HINT, NoRoom, check_more, check_room, room_bytes
from swarm.model.images import reference as references
from swarm.model.images.manifests import (
    CONFIG_TYPE,
    CONTAINERD_NAME,
    INDEX_TYPES,
    LAYER_TYPE,
    MANIFEST_TYPE,
    blob_name,
)
from swarm.model.limits import IMAGE_CONFIG_BYTES_MAX, IMAGE_LAYERS_MAX, IMAGES_PER_ARCHIVE_MAX
from swarm.worker.images.staging import ImageTarFile, StagedArchive


@dataclass(frozen=True, slots=True)
class Loaded:
    """An imported image.

    It must be added to `index.json` or its blobs will be garbage-collected.
    """

    descriptor: Descriptor
    names: list[str]


def load_archive(
    layout: Layout, archive: Path, images_max: int = IMAGES_PER_ARCHIVE_MAX
) -> list[Loaded]:
    """Copy an archive's blobs into the layout, and return its images.

    Raise ImageDamaged for an invalid archive, or OSError for a disk error.
    """
    with layout.make_scratch() as folder, archive.open("rb") as file:
        staged = stage_archive(iter(lambda: file.read(COPY_BYTES), b""), Path(folder))
        return load_staged(layout, staged, images_max)


def stage_archive(
    chunks: Iterator[bytes], folder: Path, free_up_to: Callable[[int], None] = lambda _: None
) -> StagedArchive:
    """Do the slow half of `load_archive`, which doesn't need the layout's lock."""
    with _report_damage():
        return StagedArchive(chunks, folder, free_up_to)


def load_staged(
    layout: Layout, source: StagedArchive, images_max: int = IMAGES_PER_ARCHIVE_MAX
) -> list[Loaded]:
    """Move the blobs of a staged archive into the layout, and return its images."""
    with _report_damage():
        # Newer `docker save` archives contain both Docker and OCI manifests. Prefer OCI, which
        # preserves the registry's digests.
        if "index.json" in source and "oci-layout" in source:
            return _load_oci(layout, source, images_max)
        if "manifest.json" in source:
            return _load_docker(layout, source, images_max)
    raise ImageDamaged("it is neither a `docker save` archive nor an OCI archive")


@contextmanager
def _report_damage() -> Generator[None]:
    """Raise ImageDamaged if the block finds an archive invalid."""
    try:
        yield
    except tarfile.ReadError:
        raise ImageDamaged("it is not a tar archive, or it is incomplete") from None
    except (tarfile.TarError, *DAMAGED_STREAM, *MALFORMED) as error:
        raise ImageDamaged(f"it is damaged ({type(error).__name__}: {error})") from None


@contextmanager
def _open_archive(archive: Path) -> Generator[_Archive]:
    """Yield an archive's files without copying them. Raise ImageDamaged if it is invalid."""
    with (
        _report_damage(),
        archive.open("rb") as file,
        ImageTarFile.open(fileobj=open_decompressed(file), mode="r:") as tar,
    ):
        yield _Archive(tar, _list_members(tar, archive.parent))


def _list_members(tar: tarfile.TarFile, folder: Path) -> dict[str, tarfile.TarInfo]:
    """Return the archive's members by name, or raise NoRoom if they won't fit on the disk."""
    room = room_bytes(folder)
    members: dict[str, tarfile.TarInfo] = {}
    for member in tar:
        room -= member.size
        if room < 0:
            raise NoRoom(f"This node's disk has no room for the image. {DISK_FULL_HINT}")
        members[member.name.removeprefix("./")] = member
    return members


class _Archive:
    def __init__(self, tar: tarfile.TarFile, names: dict[str, tarfile.TarInfo]) -> None:
        self._tar = tar
        self.names = names

    def open(self, name: str) -> BinaryIO:
        if name not in self.names:
            raise ImageDamaged(f"{name} is missing")
        content = self._tar.extractfile(self.names[name])
        if content is None:
            raise ImageDamaged(f"{name} is not a file")
        return cast("BinaryIO", content)

    def read_only_image(self) -> tuple[bytes, list[str]]:
        """Return the configuration of a `docker save` archive's image, and its layers' names."""
        (image,) = _read_json(self, "manifest.json")
        return self.open(image["Config"]).read(IMAGE_CONFIG_BYTES_MAX), image["Layers"] or []


def _read_json(source: _Archive | StagedArchive, name: str) -> Any:
    with source.open(name) as file:
        return json.loads(file.read(IMAGE_CONFIG_BYTES_MAX))


def _load_docker(layout: Layout, source: StagedArchive, images_max: int) -> list[Loaded]:
    loaded: list[Loaded] = []

    def store_layer(name: str) -> Descriptor:
        digest, size = source.store_blob(layout, name)
        return {"mediaType": LAYER_TYPE, "digest": digest, "size": size}

    for image in _limit_images(_read_json(source, "manifest.json"), images_max):
        layers = list(map(store_layer, image["Layers"] or ()))
        with source.open(image["Config"]) as config:
            descriptor = write_manifest(layout, config, layers)
        stored = layout.read_image(descriptor)
        for blob, diff_id in set(zip(stored.layers, stored.diff_ids, strict=True)):
            if blob != diff_id:
                _check_plain_layer(layout.blob_path(blob), diff_id)
        loaded.append(Loaded(descriptor, _short_names(image.get("RepoTags") or [])))
    return loaded


def _check_plain_layer(path: Path, diff_id: str) -> None:
    """Raise ImageDamaged if a layer has another digest. Only unpacking checks a compressed one."""
    with path.open("rb") as file:
        if open_decompressed(file) is file:
            layer = LayerReader(file, diff_id)
            while layer.read(COPY_BYTES):
                pass
            if layer.digest != diff_id:
                raise ImageDamaged(f"layer {diff_id} is damaged (its digest is {layer.digest})")


def _limit_images(images: list[Any], images_max: int) -> list[Any]:
    if len(images) > images_max:
        raise ImageDamaged(f"it has more than {images_max} images")
    return images


def write_manifest(layout: Layout, config: BinaryIO, layers: list[Descriptor]) -> Descriptor:
    """Store an image's configuration and manifest, and return the manifest's descriptor."""
    config_digest, config_size = layout.write_blob(config)
    manifest = {
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": {"mediaType": CONFIG_TYPE, "digest": config_digest, "size": config_size},
        "layers": layers,
    }
    digest, size = layout.write_blob(io.BytesIO(json.dumps(manifest, sort_keys=True).encode()))
    return {"mediaType": MANIFEST_TYPE, "digest": digest, "size": size}


def write_pushed(layout: Layout, manifest: dict[str, Any]) -> Descriptor:
    """Store a manifest for the blobs that Docker has pushed. Docker's own calls each layer gzip."""
    blobs = [layer["digest"] for layer in manifest["layers"] or ()]
    return write_stored(layout, manifest["config"]["digest"], blobs)


def write_stored(layout: Layout, config_digest: str, blobs: Sequence[str]) -> Descriptor:
    """Call `write_image` for a configuration that is a stored blob."""
    layout.read_json(config_digest)  # This limits the configuration's size.
    return write_image(layout, layout.blob_path(config_digest).read_bytes(), blobs)


def write_image(layout: Layout, config: bytes, blobs: Sequence[str]) -> Descriptor:
    """Store an image whose layers are these stored blobs, and return its manifest's descriptor."""
    layers: list[Descriptor] = []
    for digest, diff_id in zip(blobs, read_diff_ids(config), strict=True):
        path = layout.blob_path(digest)
        kind = LAYER_TYPE + ("" if digest == diff_id else "+gzip" if _is_gzip(path) else "+zstd")
        layers.append({"mediaType": kind, "digest": digest, "size": path.stat().st_size})
    return write_manifest(layout, io.BytesIO(config), layers)


def read_diff_ids(config: bytes) -> list[str]:
    """Return the digests that an image's configuration gives its uncompressed layers."""
    diff_ids: list[str] = json.loads(config)["rootfs"]["diff_ids"] or []
    if len(diff_ids) > IMAGE_LAYERS_MAX:
        raise ImageDamaged(f"it has more than {IMAGE_LAYERS_MAX} layers")
    return diff_ids


def write_uncompressed(
    layout: Layout,
    config: bytes,
    names: Sequence[str],
    open_file: Callable[[str], BinaryIO],
    reused: Collection[str],
) -> Descriptor:
    """Store an image with uncompressed layers, and return the descriptor of its new manifest.

    `open_file` gets one of the layers' `names`. The node must have the layers whose `diff_id` is in
    `reused`. Raise ImageDamaged unless all others have the digest that the configuration names.
    """
    diff_ids, sizes = read_diff_ids(config), layout.pulled_layer_sizes()
    for diff_id, name in dict(zip(diff_ids, names, strict=True)).items():
        if diff_id not in reused:
            with open_file(name) as file, _decompress_layer(file, diff_id) as layer:
                layout.write_blob(layer, diff_id)
        if layout.has_blob(diff_id):
            sizes[diff_id] = layout.blob_path(diff_id).stat().st_size
        elif diff_id not in sizes:
            raise ImageDamaged(f"layer {diff_id} was removed during the download")
    layers = [{"mediaType": LAYER_TYPE, "digest": one, "size": sizes[one]} for one in diff_ids]
    return write_manifest(layout, io.BytesIO(config), layers)


def load_uncompressed(layout: Layout, archive: Path, reused: Collection[str] = ()) -> Descriptor:
    """Call `write_uncompressed` for the only image of a `docker save` archive."""
    with _open_archive(archive) as source:
        return write_uncompressed(layout, *source.read_only_image(), source.open, reused)


def omit_layers(archive: Path, diff_ids: Collection[str]) -> None:
    """Remove these layers from the `docker save` archive of one image."""
    smaller = archive.with_suffix(".new")
    with _open_archive(archive) as source, tarfile.open(smaller, "w") as tar:
        config, names = source.read_only_image()
        layers = zip(names, read_diff_ids(config), strict=True)
        omitted = {name for name, diff_id in layers if diff_id in diff_ids}
        for name, member in source.names.items():
            if name not in omitted:
                tar.addfile(member, source.open(name) if member.isreg() else None)
    smaller.rename(archive)


@contextmanager
def _decompress_layer(file: BinaryIO, diff_id: str) -> Generator[BinaryIO]:
    """Yield a layer's uncompressed contents. Raise ImageDamaged if they can't be read."""
    try:
        yield cast("BinaryIO", LayerReader(file, diff_id))
    except (*DAMAGED_STREAM, gzip.BadGzipFile, ValueError) as error:
        raise ImageDamaged(f"layer {diff_id} can't be decompressed ({error})") from None


def _load_oci(layout: Layout, source: StagedArchive, images_max: int) -> list[Loaded]:
    loaded: list[Loaded] = []
    stored: set[str] = set()
    for descriptor in _limit_images(_read_json(source, "index.json")["manifests"], images_max):
        _store_manifest(layout, source, descriptor, stored)
        layout.read_image(descriptor)
        annotations: dict[str, str] = descriptor.get("annotations") or {}
        name = annotations.get(CONTAINERD_NAME) or annotations.get(NAME, "")
        kept = {key: value for key, value in descriptor.items() if key != "annotations"}
        names = _short_names([name] if ":" in name or "/" in name else [])
        loaded.append(Loaded(kept, names))
    return loaded


def _store_manifest(
    layout: Layout, source: StagedArchive, descriptor: Descriptor, stored: set[str]
) -> None:
    """Store a manifest or index and all the blobs that it references, and add it to `stored`."""
    digest = descriptor["digest"]
    layout.blob_path(digest)
    # Nested indexes that list a manifest many times would otherwise take exponential time.
    if digest in stored:
        return
    stored.add(digest)
    source.store_blob(layout, blob_name(digest), digest)
    for inner in layout.read_children(digest):
        is_present, name = layout.has_blob(inner["digest"]), blob_name(inner["digest"])
        if descriptor.get("mediaType") not in INDEX_TYPES:
            if not is_present:
                source.store_blob(layout, name, inner["digest"])
        elif name in source:  # An index may list platforms that the archive doesn't contain.
            _store_manifest(layout, source, inner, stored)


def _short_names(names: list[str]) -> list[str]:
    return [references.short_name(name) for name in names]


def name_loaded(layout: Layout, loaded: list[Loaded]) -> list[str]:
    """Tag the loaded images and return their names, using digests for unnamed ones."""
    said: list[str] = []
    for image in loaded:
        for name in image.names or [""]:
            layout.tag_image(image.descriptor, name)
        said += image.names or [image.descriptor["digest"]]
    return said


def save_archives(
    layout: Layout, images: Sequence[tuple[Descriptor, list[str]]], archive: Path
) -> None:
    """Write the archive of `export_images` to a file. Raise OSError if that fails."""
    blobs = layout.reachable_blobs([descriptor for descriptor, _ in images])
    needed = sum(layout.blob_path(digest).stat().st_size for digest in blobs)
    check_room(archive.parent, needed, "the image archive")
    with archive.open("wb") as file:
        file.writelines(export_images(layout, images))


def export_images(
    layout: Layout, images: Sequence[tuple[Descriptor, list[str]]]
) -> Generator[bytes]:
    """Yield the chunks of an archive that is valid in both the OCI and `docker save` formats.

    Docker before version 23 can't read zstd, so the `docker save` format gets uncompressed copies
    of such layers. Raise ImageDamaged or OSError if a blob can't be read.
    """
    entries: list[Descriptor] = []
    docker: list[dict[str, Any]] = []
    blob_by_diff_id: dict[str, str] = {}
    for descriptor, names in images:
        image = layout.read_image(descriptor)
        plain = {key: value for key, value in descriptor.items() if key != "annotations"}
        entries += [
            {**plain, "annotations": _annotate(name)} if name else plain for name in names or [""]
        ]
        manifest = layout.read_json(image.digest)
        layers: list[str] = []
        for blob, diff_id in zip(image.layers, image.diff_ids, strict=True):
            is_readable = blob == diff_id or _is_gzip(layout.blob_path(blob))
            layers.append(blob_name(blob if is_readable else diff_id))
            if not is_readable:
                blob_by_diff_id[diff_id] = blob
        docker.append(
            {
                "Config": blob_name(manifest["config"]["digest"]),
                "RepoTags": names,
                "Layers": layers,
            }
        )
    index = {"schemaVersion": 2, "manifests": entries}
    blobs = layout.reachable_blobs(entries)
    with layout.protect_blobs(blobs):
        yield from _export_file("oci-layout", io.BytesIO(b'{"imageLayoutVersion": "1.0.0"}'))
        yield from _export_file("index.json", io.BytesIO(json.dumps(index).encode()))
        yield from _export_file("manifest.json", io.BytesIO(json.dumps(docker).encode()))
        for digest in sorted(blobs):
            with layout.blob_path(digest).open("rb") as file:
                yield from _export_file(blob_name(digest), file)
        for diff_id in sorted(blob_by_diff_id.keys() - blobs):
            yield from _export_uncompressed(layout, blob_by_diff_id[diff_id], diff_id)
    yield bytes(2 * tarfile.BLOCKSIZE)


def _annotate(name: str) -> dict[str, str]:
    # containerd stores the name as it is, but Docker looks only for its long form there.
    return {NAME: name, CONTAINERD_NAME: str(references.parse(name))}


def _export_uncompressed(layout: Layout, blob: str, diff_id: str) -> Iterator[bytes]:
    # The size comes first in the archive, and only decompressing the layer shows it.
    with (
        layout.blob_path(blob).open("rb") as compressed,
        _decompress_layer(compressed, diff_id) as layer,
        tempfile.TemporaryFile(dir=layout.directory) as file,
    ):
        while data := layer.read(COPY_BYTES):
            check_more(layout.directory, file.tell() + len(data), "the image archive")
            file.write(data)
        yield from _export_file(blob_name(diff_id), file)


def _export_file(name: str, file: IO[bytes]) -> Iterator[bytes]:
    info = tarfile.TarInfo(name)
    info.size = file.seek(0, io.SEEK_END)
    file.seek(0)
    yield info.tobuf()
    yield from iter(lambda: file.read(COPY_BYTES), b"")
    if padding := bytes(-info.size % tarfile.BLOCKSIZE):
        yield padding


def _is_gzip(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(len(GZIP_MAGIC)) == GZIP_MAGIC


async def read_chunks(archive: Path) -> AsyncIterator[bytes]:
    with await open_in_thread(archive, "rb") as file:
        while data := await asyncio.to_thread(file.read, COPY_BYTES):
            yield data
