"""Stores pushed manifests as cluster images, and looks up the manifests of cluster images.

A pushed image is imported in the same way as with `swarmctl image load`. The client gets its
response only after the agent has synced the image to disk and the managers have committed its name.
All methods block, and make their calls with the client of the user who has asked.
"""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
import threading
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import IO, Any

from grpc import StatusCode

from swarm import api
from swarm.client import Client, NotFoundError, RefusedError, SwarmError
from swarm.client.channel import CallError
from swarm.gateways.registry.blobs import Blobs
from swarm.gateways.registry.errors import RequestError
from swarm.images.layout import COPY_BYTES, MALFORMED, MANIFEST_BYTES_MAX, NAME
from swarm.model.images.manifests import CONFIG_TYPES, INDEX_TYPES, MANIFEST_TYPES, media_type_of
from swarm.model.images.reference import Reference
from swarm.model.limits import IMAGE_BLOBS_MAX


@dataclass(frozen=True)
class Manifest:
    """An image manifest, or the index of a multi-platform image."""

    content: bytes
    digest: str
    media_type: str
    # Maps the digest of each referenced blob or manifest to its size in bytes.
    children: dict[str, int]
    # False for signatures, Helm charts, build caches and other artifacts.
    is_image: bool

    @classmethod
    def parse(cls, content: bytes) -> Manifest:
        """Parse an OCI or Docker manifest or index. Raise RequestError if it is invalid."""
        try:
            fields: dict[str, Any] = json.loads(content)
            is_index, media_type = "manifests" in fields, media_type_of(fields)
            listed = fields["manifests"] if is_index else [fields["config"], *fields["layers"]]
            children = {str(child["digest"]): int(child["size"]) for child in listed}
            is_image = is_index or fields["config"]["mediaType"] in CONFIG_TYPES
        except MALFORMED:
            raise RequestError("MANIFEST_INVALID", "This is not an image manifest.") from None
        if media_type not in (INDEX_TYPES if is_index else MANIFEST_TYPES):
            raise RequestError("MANIFEST_INVALID", "The manifest's media type is not supported.")
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        return cls(content, digest, media_type, children, is_image)

    @property
    def is_index(self) -> bool:
        return self.media_type in INDEX_TYPES


class Images:
    def __init__(self, blobs: Blobs) -> None:
        self._blobs = blobs
        # Images are added one at a time, because adding one deletes its staged blobs, which a
        # concurrent push may also need.
        self._adding = threading.Lock()

    def tags(self, client: Client, repository: Reference) -> list[str]:
        names = (name.rpartition(":") for row in client.images.list() for name in row.names)
        return sorted(tag for name, _, tag in names if name == repository.familiar_name)

    def find(self, client: Client, image: Reference) -> Manifest:
        """Return an image's manifest. If only other nodes have the image, fetch it first."""
        try:
            digest = client.images.fetch(image.familiar).id
        except NotFoundError:
            digest = image.digest  # The manifest may be one platform of an index.
        if not digest or self._blobs.find(digest) is None:
            raise RequestError("MANIFEST_UNKNOWN", f"The cluster has no image {image.familiar}.")
        return self._read(digest)

    def add(self, client: Client, image: Reference, content: bytes) -> str:
        """Store a manifest whose blobs have been uploaded, and return its digest."""
        manifest = Manifest.parse(content)
        if image.digest not in ("", manifest.digest):
            raise RequestError("DIGEST_INVALID", f"The manifest has the digest {manifest.digest}.")
        if image.tag and not manifest.is_image:
            raise RequestError("MANIFEST_INVALID", "This registry stores only container images.")
        with self._adding:
            inner = self._check_children(manifest)
            self._blobs.write(content)
            # An untagged artifact, such as an attestation, isn't loaded now. It stays staged until
            # the client pushes the index that refers to it.
            if manifest.is_image:
                self._load(client, image.familiar if image.tag else "", manifest, inner)
        if inner:
            # The client first pushed each platform's manifest as an untagged image. The index now
            # refers to those manifests, so the separate images can be removed. Those that another
            # user has pushed first stay.
            ids = [one.digest for one in inner]
            with suppress(RefusedError):
                client.images.prune(api.PruneImagesRequest(image_ids=ids, detach=True))
        return manifest.digest

    def _check_children(self, manifest: Manifest) -> list[Manifest]:
        """Return the manifests that an index lists, or [] if `manifest` isn't an index.

        Raise RequestError if a referenced blob is missing or has the wrong size, if indexes are
        nested, or if the image has too many layers.
        """
        self._check_present(manifest)
        inner = list(map(self._read, manifest.children)) if manifest.is_index else []
        if any(one.is_index for one in inner):
            raise RequestError("MANIFEST_INVALID", "An index can't list another index.")
        if sum(len(one.children) for one in (manifest, *inner)) > IMAGE_BLOBS_MAX:
            raise RequestError("MANIFEST_INVALID", "The image has too many layers.")
        for one in inner:
            self._check_present(one)
        return inner

    def _check_present(self, manifest: Manifest) -> None:
        for digest, size in manifest.children.items():
            file = self._blobs.find(digest)
            if file is None:
                raise RequestError("MANIFEST_BLOB_UNKNOWN", f"Blob {digest} was not uploaded.")
            if file.stat().st_size != size:
                raise RequestError("MANIFEST_INVALID", f"Blob {digest} has another size.")

    def _read(self, digest: str) -> Manifest:
        with self._open(digest) as file:
            return Manifest.parse(file.read(MANIFEST_BYTES_MAX))

    def _open(self, digest: str) -> IO[bytes]:
        file = self._blobs.find(digest)
        if file is None:
            raise RequestError("MANIFEST_BLOB_UNKNOWN", f"Blob {digest} was removed. Push again.")
        return file.open("rb")

    def _load(self, client: Client, name: str, manifest: Manifest, inner: list[Manifest]) -> None:
        """Load the image into the cluster as an OCI archive. Omit blobs that the node has."""
        manifests = [manifest, *inner]
        children = {digest for one in manifests for digest in one.children}
        sent = {one.digest for one in manifests}
        sent |= {digest for digest in children if not self._blobs.is_stored(digest)}
        descriptor = {
            "mediaType": manifest.media_type,
            "digest": manifest.digest,
            "size": len(manifest.content),
            "annotations": {NAME: name},
        }
        pieces = self._archive({"schemaVersion": 2, "manifests": [descriptor]}, sorted(sent))
        try:
            client.images.load(api.LoadImageRequest(data=piece) for piece in pieces)
        except SwarmError as error:
            cause = error.__cause__
            if isinstance(cause, CallError) and cause.code is StatusCode.INVALID_ARGUMENT:
                raise RequestError("MANIFEST_INVALID", cause.details) from None
            raise
        self._blobs.release(sent | children)

    def _archive(self, index: dict[str, Any], digests: list[str]) -> Iterator[bytes]:
        yield from _tar_member("oci-layout", io.BytesIO(b'{"imageLayoutVersion": "1.0.0"}'))
        yield from _tar_member("index.json", io.BytesIO(json.dumps(index).encode()))
        for digest in digests:
            with self._open(digest) as file:
                yield from _tar_member(f"blobs/{digest.replace(':', '/')}", file)
        yield bytes(2 * tarfile.BLOCKSIZE)


def _tar_member(name: str, file: IO[bytes]) -> Iterator[bytes]:
    member = tarfile.TarInfo(name)
    member.size = file.seek(0, io.SEEK_END)
    file.seek(0)
    yield member.tobuf()
    while piece := file.read(COPY_BYTES):
        yield piece
    yield bytes(-member.size % tarfile.BLOCKSIZE)
