"""An OCI image layout on disk, with blobs stored by digest and names in `index.json`."""

from __future__ import annotations

import asyncio
import errno
import hashlib
import json
import math
import os
import platform
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO, TypeVar

from swarm.host.trees import BLOCK_BYTES
from swarm.host.uninterrupted import finish_in_thread
from swarm.images.pieces import piece_list
from swarm.images.room import check_more
from swarm.model.images import reference as references
from swarm.model.images.architectures import go_architecture
from swarm.model.images.manifests import manifests_for, media_type_of
from swarm.model.limits import IMAGE_CONFIG_BYTES_MAX, IMAGE_LAYERS_MAX

NAME = "org.opencontainers.image.ref.name"
# This annotation marks images that are shared across the cluster, not just pulled by this node.
PINNED = "swarm.cluster"
# This annotation marks one name of an image from a former cluster. Its value is the digest that the
# name has in a registry, or "".
FORMER = "swarm.former"
COPY_BYTES = 1024 * 1024
# Blobs above this size are never parsed as a manifest or index.
MANIFEST_BYTES_MAX = 1024 * 1024
# The exceptions that can result from reading JSON with an unexpected structure.
MALFORMED = (KeyError, TypeError, ValueError, AttributeError, OverflowError, RecursionError)
_TYPE_BY_SETTING: dict[str, Callable[[], Any]] = {
    **dict.fromkeys(("Env", "Cmd", "Entrypoint", "Shell"), list),
    **dict.fromkeys(("User", "WorkingDir", "StopSignal"), str),
    **dict.fromkeys(("Volumes", "Labels", "Healthcheck"), dict),
}

Descriptor = dict[str, Any]
T = TypeVar("T")


class ImageDamaged(Exception):  # noqa: N818 - says what is the case
    """A blob is missing or doesn't match its digest."""


@dataclass(frozen=True, slots=True)
class StoredImage:
    """An image for this platform, with its manifest digest, configuration and layer digests."""

    digest: str
    config_digest: str
    config: dict[str, Any]
    layers: tuple[str, ...]

    @property
    def diff_ids(self) -> list[str]:
        return self.config["rootfs"]["diff_ids"]

    @property
    def platform(self) -> str:
        """The image's platform, written OS/ARCHITECTURE[/VARIANT]."""
        parts = (self.config.get(key) for key in ("os", "architecture", "variant"))
        return "/".join(str(part) for part in parts if part)


class Layout:
    """An OCI image layout whose blobs are written atomically, so that it survives crashes."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.scratch = directory / "incoming"
        self._blobs = directory / "blobs" / "sha256"
        # This lock keeps garbage collection from deleting blobs not yet listed in `index.json`.
        self._changing = asyncio.Lock()
        # The number of active image downloads that need each blob.
        self._expected: Counter[str] = Counter()
        self._expecting = threading.Lock()

    async def run_locked(self, work: Callable[[], T]) -> T:
        """Run `work` in a thread under the layout's lock, and finish it even if cancelled."""
        async with self._changing:
            return await finish_in_thread(work)

    @contextmanager
    def protect_blobs(self, digests: Iterable[str]) -> Generator[None]:
        """Protect the given blobs from garbage collection for the duration of the block."""
        names = [self.blob_path(digest).name for digest in digests]
        with self._expecting:
            self._expected.update(names)
        try:
            yield
        finally:
            with self._expecting:
                self._expected.subtract(names)
                self._expected = +self._expected

    def blob_path(self, digest: str) -> Path:
        """Return a blob's path, or raise ImageDamaged if the digest isn't a valid SHA-256."""
        kind, _, value = digest.partition(":")
        if kind != "sha256" or len(value) != 64 or not set(value) <= set("0123456789abcdef"):
            raise ImageDamaged(f'"{digest}" is not a sha256 digest')
        return self._blobs / value

    def has_blob(self, digest: str) -> bool:
        return self.blob_path(digest).exists()

    def partial_path(self, digest: str) -> Path:
        """Return the path at which a blob is stored while it is being downloaded."""
        return self.directory / "partial" / self.blob_path(digest).name

    def make_scratch(self) -> tempfile.TemporaryDirectory[str]:
        """Create a temporary folder on the layout's file system."""
        self.scratch.mkdir(parents=True, exist_ok=True)
        return tempfile.TemporaryDirectory(dir=self.scratch, ignore_cleanup_errors=True)

    def partial_bytes(self, digest: str) -> int:
        """Return the disk space that a partly downloaded blob uses."""
        return _disk_bytes(self.partial_path(digest))

    def blob_bytes(self, digest: str) -> int:
        return _disk_bytes(self.blob_path(digest))

    def _pieces_path(self, digest: str) -> Path:
        return self.directory / "pieces" / self.blob_path(digest).name

    def piece_list(self, digest: str) -> bytes:
        """Return the digests of a blob's pieces, computing and caching them on first use."""
        path = self._pieces_path(digest)
        try:
            return path.read_bytes()
        except FileNotFoundError:
            return self.make_piece_list(digest)

    def make_piece_list(self, digest: str) -> bytes:
        """Compute and store the digests of a blob's pieces, or raise OSError."""
        pieces = piece_list(self.blob_path(digest))
        self.write_piece_list(digest, pieces)
        return pieces

    def has_piece_list(self, digest: str) -> bool:
        return self._pieces_path(digest).exists()

    def write_piece_list(self, digest: str, pieces: bytes) -> None:
        path = self._pieces_path(digest)
        path.parent.mkdir(parents=True, exist_ok=True)
        fresh = path.with_suffix(f".{os.getpid()}.{threading.get_ident()}")
        replace_file(path, pieces, fresh)

    def adopt_partial(self, digest: str, partial: Path | None = None) -> None:
        """Verify a fully downloaded blob, sync it, and move it into the blob store.

        Its file is `partial`, or else its `partial_path`. Raise ImageDamaged if its digest is
        wrong, or OSError for a disk error.
        """
        partial = partial or self.partial_path(digest)
        with partial.open("rb") as file:
            found = f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"
            if found != digest:
                partial.unlink()
                raise ImageDamaged(f"blob {digest} is damaged (its digest is {found})")
            os.fsync(file.fileno())
        self.adopt_synced(digest, partial)

    def adopt_synced(self, digest: str, path: Path) -> None:
        """Move a file that the caller has hashed and synced into the blob store."""
        self._blobs.mkdir(parents=True, exist_ok=True)
        path.rename(self.blob_path(digest))

    def write_blob(self, source: BinaryIO, expected: str = "") -> tuple[str, int]:
        """Store a blob, and return its digest and size.

        Raise ImageDamaged if `expected` is given and differs from the digest.
        """
        self._blobs.mkdir(parents=True, exist_ok=True)
        digest = hashlib.sha256()
        size = 0
        descriptor, name = tempfile.mkstemp(dir=self._blobs, prefix=".new")
        fresh = Path(name)
        try:
            with os.fdopen(descriptor, "wb") as file:
                while data := source.read(COPY_BYTES):
                    check_more(self._blobs, len(data), "it")
                    digest.update(data)
                    size += file.write(data)
                file.flush()
                os.fsync(file.fileno())
            found = f"sha256:{digest.hexdigest()}"
            if expected and found != expected:
                raise ImageDamaged(f"blob {expected} is damaged (its digest is {found})")
            fresh.rename(self.blob_path(found))
        except BaseException:
            with suppress(FileNotFoundError):
                fresh.unlink()
            raise
        return found, size

    def read_json(self, digest: str, bytes_max: int = IMAGE_CONFIG_BYTES_MAX) -> dict[str, Any]:
        path = self.blob_path(digest)
        try:
            if path.stat().st_size > bytes_max:
                raise ImageDamaged(f"blob {digest} is larger than {bytes_max} bytes")
            content = json.loads(path.read_bytes())
        except FileNotFoundError:
            raise ImageDamaged(f"blob {digest} is missing") from None
        except (ValueError, RecursionError):
            raise ImageDamaged(f"blob {digest} is not valid JSON") from None
        if not isinstance(content, dict):
            raise ImageDamaged(f"blob {digest} has another type than the image says")
        return content  # pyright: ignore[reportUnknownVariableType]

    def read_index(self) -> list[Descriptor]:
        try:
            return json.loads((self.directory / "index.json").read_bytes())["manifests"]
        except FileNotFoundError:
            return []

    def tag_image(self, descriptor: Descriptor, name: str) -> None:
        """Add an image to the index under `name`, replacing any image that had that name.

        An empty name adds the image untagged.
        """
        kept = [
            other
            for other in self.read_index()
            if (name and other.get("annotations", {}).get(NAME) != name)
            or (not name and (other["digest"] != descriptor["digest"] or is_pinned(other)))
        ]
        named = {key: value for key, value in descriptor.items() if key != "annotations"}
        if name:
            named["annotations"] = {NAME: name}
        self.write_index([*kept, named])

    def write_index(self, manifests: list[Descriptor]) -> None:
        """Replace `index.json` atomically, and sync the index and its blobs to disk."""
        self.directory.mkdir(parents=True, exist_ok=True)
        layout = self.directory / "oci-layout"
        if not layout.exists():
            layout.write_text('{"imageLayoutVersion": "1.0.0"}')
        if self._blobs.is_dir():
            _sync_folder(self._blobs)
        index = json.dumps({"schemaVersion": 2, "manifests": manifests}, indent=1)
        replace_file(self.directory / "index.json", index.encode())
        _sync_folder(self.directory)

    def pin_image(self, *descriptors: Descriptor) -> None:
        """Mark images as shared across the cluster, which protects them from pruning."""
        pinned = set(self.pinned_digests())
        if new := {one["digest"]: one for one in descriptors if one["digest"] not in pinned}:
            marked = ({**one, "annotations": {PINNED: "true"}} for one in new.values())
            self.write_index([*self.read_index(), *marked])

    def keep_only(self, kept: list[Descriptor]) -> int:
        """Delete all other images, even if the disk is full, and return the bytes freed."""
        removed = [descriptor for descriptor in self.read_index() if descriptor not in kept]
        if not removed:
            return 0
        freed = 0
        try:
            self.write_index(kept)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            # Deleting layers makes room for the index. After a crash here, a task that needs such
            # an image finds it damaged, and the node downloads it again.
            layers = set[str]()
            for descriptor in removed:
                with suppress(ImageDamaged, *MALFORMED):
                    layers.update(self.read_image(descriptor).layers)
            freed = self.remove_blobs(layers - self.reachable_blobs(kept))
            self.write_index(kept)
        return freed + self.remove_unreachable()

    def pinned_digests(self) -> list[str]:
        """Return the digests of the cluster-wide images stored on this node."""
        return [descriptor["digest"] for descriptor in self.read_index() if is_pinned(descriptor)]

    def pulled_images(self) -> list[StoredImage]:
        """Return the images that only this node's tasks need, except damaged ones.

        Their layers may have no blobs, because the runtime holds them (`ImageStore.drop_layers`).
        """
        images: list[StoredImage] = []
        for descriptor in filter(_is_pulled, self.read_index()):
            with suppress(ImageDamaged, *MALFORMED):
                images.append(self.read_image(descriptor))
        return images

    def pulled_layer_sizes(self) -> dict[str, int]:
        """Map the digest of each layer of the pulled images to its size in bytes."""
        return {
            layer["digest"]: layer["size"]
            for image in self.pulled_images()
            for layer in self.read_children(image.digest)[1:]
        }

    def private_layers(self, image: StoredImage) -> set[str]:
        """Return the image's uncompressed layers that have a blob which only pulled images use."""
        layers = set(filter(self.has_blob, set(image.layers) & set(image.diff_ids)))
        shared = [one for one in self.read_index() if layers and not _is_pulled(one)]
        return layers - self.reachable_blobs(shared)

    def remove_blobs(self, digests: Iterable[str]) -> int:
        """Delete the blobs that aren't protected, and return the bytes freed."""
        return sum(self._remove_blob(self.blob_path(digest)) for digest in digests)

    def find_image(self, text: str) -> Descriptor | None:
        """Look up an image by digest if the reference contains one, and otherwise by name."""
        try:
            wanted = references.parse(text)
        except ValueError:
            return None
        for descriptor in self.read_index():
            if wanted.digest:
                if descriptor["digest"] == wanted.digest:
                    return descriptor
            elif descriptor.get("annotations", {}).get(NAME) == references.short_name(text):
                return descriptor
        return None

    def describe_manifest(self, digest: str) -> Descriptor:
        kind, size = media_type_of(self.read_json(digest)), self.blob_path(digest).stat().st_size
        return {"digest": digest, "mediaType": kind, "size": size}

    def read_image(self, descriptor: Descriptor, architecture: str = "") -> StoredImage:
        """Read an image's manifest and configuration, by default for this machine's architecture.

        Raise ImageDamaged if either is missing or the image doesn't support this platform.
        """
        manifest, digest = self._read_manifest(descriptor, architecture)
        config = self.read_json(manifest["config"]["digest"])
        layers = tuple(layer["digest"] for layer in manifest["layers"])
        # BuildKit writes null for an image without layers.
        config["rootfs"]["diff_ids"] = config["rootfs"]["diff_ids"] or []
        if len(layers) != len(config["rootfs"]["diff_ids"]):
            raise ImageDamaged(f"image {digest} has layers that don't match its configuration")
        if len(layers) > IMAGE_LAYERS_MAX:
            raise ImageDamaged(f"image {digest} has more than {IMAGE_LAYERS_MAX} layers")
        _check_settings(config.get("config") or {})
        for diff_id in config["rootfs"]["diff_ids"]:
            # This call validates the digest, which is later used as a folder name.
            self.blob_path(diff_id)
        return StoredImage(digest, manifest["config"]["digest"], config, layers)

    def _read_manifest(
        self, descriptor: Descriptor, architecture: str = ""
    ) -> tuple[dict[str, Any], str]:
        content = self.read_json(descriptor["digest"], MANIFEST_BYTES_MAX)
        if "manifests" not in content:
            return content, descriptor["digest"]
        machine = architecture or go_architecture(platform.machine())
        if digests := manifests_for(content, machine):
            return self.read_json(digests[0], MANIFEST_BYTES_MAX), digests[0]
        raise ImageDamaged(f"image {descriptor['digest']} has no version for linux/{machine}")

    def read_children(self, digest: str) -> list[Descriptor]:
        """Return the descriptors in a manifest or index, or raise ImageDamaged if it's missing."""
        content = self.read_json(digest, MANIFEST_BYTES_MAX)
        if "manifests" in content:
            return content["manifests"]
        return [content["config"], *content["layers"]]

    def reachable_blobs(self, descriptors: list[Descriptor]) -> set[str]:
        """Return the digests of all local blobs that the given images reference."""
        found: set[str] = set()
        waiting = [descriptor["digest"] for descriptor in descriptors]
        while waiting:
            digest = waiting.pop()
            if digest in found or not self.has_blob(digest):
                continue
            found.add(digest)
            with suppress(ImageDamaged, *MALFORMED):
                if self.blob_path(digest).stat().st_size <= MANIFEST_BYTES_MAX:
                    waiting += [inner["digest"] for inner in self.read_children(digest)]
        return found

    def needed_blobs(self, descriptor: Descriptor) -> set[str]:
        """Return the digests of an image's blobs that are on disk or are required to run it."""
        found = self.reachable_blobs([descriptor])
        with suppress(ImageDamaged, *MALFORMED):
            manifest, _ = self._read_manifest(descriptor)
            found |= {inner["digest"] for inner in (manifest["config"], *manifest["layers"])}
        return found

    def damaged_blobs(self, digests: Iterable[str]) -> set[str]:
        """Return the blobs that are missing or no longer match their digests."""
        return {digest for digest in digests if self._hash_blob(digest) != digest}

    def _hash_blob(self, digest: str) -> str:
        try:
            with self.blob_path(digest).open("rb") as file:
                return f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"
        except FileNotFoundError:
            return ""

    def evict_damaged(self, damaged: set[str]) -> None:
        """Remove from the index every image that uses a damaged blob.

        Damaged blobs become partial downloads, so their intact pieces aren't fetched again.
        """
        self.write_index([one for one in self.read_index() if not damaged & self.needed_blobs(one)])
        for digest in damaged:
            partial = self.partial_path(digest)
            partial.parent.mkdir(parents=True, exist_ok=True)
            with suppress(FileNotFoundError):
                self.blob_path(digest).rename(partial)

    def remove_unreachable(self, before: float = math.inf) -> int:
        """Delete unreferenced blobs older than `before`, and return the bytes freed.

        `before` is in Unix seconds. Blobs that a running download needs are kept.
        """
        needed = {digest.partition(":")[2] for digest in self.reachable_blobs(self.read_index())}
        garbage = [path for path in _list_files(self._blobs) if path.name not in needed]
        return sum(self._remove_blob(path, before) for path in garbage)

    def remove_partial(self, before: float = math.inf) -> int:
        """Delete partial downloads older than `before`, and return the bytes freed.

        `before` is in Unix seconds. Blobs that a running download needs are kept.
        """
        return sum(
            self._remove_blob(path, before) for path in _list_files(self.directory / "partial")
        )

    def _remove_blob(self, path: Path, before: float = math.inf) -> int:
        with self._expecting:
            # The file may be gone, because a download that just finished has moved it.
            if path.name in self._expected or not path.exists() or path.stat().st_mtime >= before:
                return 0
            taken = _disk_bytes(path)
            path.unlink()
            (self.directory / "pieces" / path.name).unlink(missing_ok=True)
            return taken


def _check_settings(settings: Any) -> None:
    """Raise ImageDamaged if a setting that is used to start containers has the wrong type."""
    if type(settings) is not dict:
        raise ImageDamaged("its configuration is not valid")
    fields: dict[str, Any] = settings  # pyright: ignore[reportUnknownVariableType]
    for name, kind in _TYPE_BY_SETTING.items():
        value = fields.get(name) or kind()
        # The keys of a map and the characters of a text are checked like the items of a list.
        if type(value) is not kind or not all(type(one) is str for one in value):
            raise ImageDamaged(f"the setting {name} in its configuration is not valid")


def _disk_bytes(path: Path) -> int:
    try:
        return path.stat().st_blocks * BLOCK_BYTES
    except FileNotFoundError:
        return 0


def _list_files(folder: Path) -> list[Path]:
    return list(folder.iterdir()) if folder.is_dir() else []


def replace_file(path: Path, data: bytes, temporary: Path | None = None) -> None:
    """Replace a file atomically, syncing first so that a power failure can't leave it empty."""
    temporary = temporary or path.with_name(f"{path.name}.new")
    with temporary.open("wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.rename(path)


def _sync_folder(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def is_pinned(descriptor: Descriptor) -> bool:
    """Return True if the image is marked as shared across the cluster."""
    return PINNED in (descriptor.get("annotations") or {})


def is_former(descriptor: Descriptor) -> bool:
    return FORMER in descriptor.get("annotations", {})


def _is_pulled(descriptor: Descriptor) -> bool:
    return not (is_pinned(descriptor) or is_former(descriptor))
