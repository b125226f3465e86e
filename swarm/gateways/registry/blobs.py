"""The registry's blob storage, which covers uploaded blobs and the node's image store.

Only the agent writes to the node's image store. Uploads stay in a staging directory until a
manifest refers to them. Then `swarm.gateways.registry.images` loads them into the image store.
"""

from __future__ import annotations

import asyncio
import hashlib
import io
import os
import re
import secrets
import time
from collections.abc import AsyncIterator, Generator, Iterable
from contextlib import contextmanager, suppress
from pathlib import Path

from swarm.gateways.registry.errors import RequestError
from swarm.host.disk import fsync_folder, make_folder
from swarm.images.layout import Layout
from swarm.images.room import check_more
from swarm.model.limits import IMAGE_BYTES_MAX, REGISTRY_UPLOADS_MAX

DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
# An upload is deleted if nothing was added to it for this long.
_UPLOAD_KEPT_S = 3600.0
# A complete blob is deleted if no manifest has referred to it after this long.
_BLOB_KEPT_S = 24 * 3600.0


def upload_key(user_id: str, upload_id: str) -> str:
    return f"{user_id}-{upload_id}"


class Blobs:
    """Finds blobs and manages blob uploads.

    An upload is found by its `upload_key`, so no request can reach another user's upload.
    Methods raise RequestError if a request is invalid, and OSError if the disk is full or failing.
    """

    def __init__(self, worker_folder: Path) -> None:
        self._stored = Layout(worker_folder / "images")
        self._uploaded = Layout(worker_folder / "pushed")
        self._uploads = self._uploaded.directory / "partial"
        self._busy_uploads: set[str] = set()

    def find(self, digest: str) -> Path | None:
        """Return the file of a blob, or None if this node doesn't have it."""
        if not DIGEST.fullmatch(digest):
            raise RequestError("DIGEST_INVALID", "A digest must be sha256 with 64 hex digits.")
        with suppress(FileNotFoundError):
            # A client skips uploading a blob that we report as present. Refresh the blob's mtime,
            # so that it isn't garbage-collected before the manifest arrives.
            os.utime(self._uploaded.blob_path(digest))
            if not self.is_stored(digest):
                return self._uploaded.blob_path(digest)
        return self._stored.blob_path(digest) if self.is_stored(digest) else None

    def is_stored(self, digest: str) -> bool:
        return self._stored.has_blob(digest)

    def start_upload(self, user_id: str) -> str:
        """Create an empty upload, and return its id."""
        make_folder(self._uploads)
        if sum(1 for _ in self._uploads.glob(upload_key(user_id, "*"))) >= REGISTRY_UPLOADS_MAX:
            raise RequestError("TOOMANYREQUESTS", "Too many uploads are unfinished. Try later.")
        upload_id = secrets.token_hex(16)
        (self._uploads / upload_key(user_id, upload_id)).touch()
        return upload_id

    def upload_bytes(self, key: str) -> int:
        try:
            return (self._uploads / key).stat().st_size
        except FileNotFoundError:
            raise RequestError(
                "BLOB_UPLOAD_UNKNOWN", "This manager has no such upload. Push again."
            ) from None

    async def append(self, key: str, offset: int | None, data: AsyncIterator[bytes]) -> None:
        """Add data to an upload. If `offset` is given, it must be the upload's current size."""
        with self._exclusive(key) as path:
            size = self.upload_bytes(key)
            if offset not in (None, size):
                raise RequestError("RANGE_INVALID", f"The upload continues at byte {size}.")
            try:
                with path.open("ab") as file:
                    async for piece in data:
                        size += len(piece)
                        if size > IMAGE_BYTES_MAX:
                            raise RequestError("SIZE_INVALID", "The layer is too large.")
                        check_more(self._uploads, len(piece), "the image")
                        await asyncio.to_thread(file.write, piece)
            except OSError:
                path.unlink(missing_ok=True)  # Clients start over, and the space may be needed.
                raise

    async def finish_upload(self, key: str, digest: str) -> None:
        """Verify an upload against `digest`, sync it to disk and store it as a blob."""
        with self._exclusive(key) as path:
            try:
                await asyncio.to_thread(self._keep_verified, path, digest)
            finally:
                path.unlink(missing_ok=True)

    def cancel_upload(self, key: str) -> None:
        with self._exclusive(key) as path:
            path.unlink()

    def write(self, content: bytes) -> str:
        """Write a small blob, sync it to disk and return its digest. This call blocks."""
        make_folder(self._uploaded.directory / "blobs" / "sha256")
        digest, _ = self._uploaded.write_blob(io.BytesIO(content))
        fsync_folder(self._uploaded.blob_path(digest).parent)
        return digest

    def release(self, digests: Iterable[str]) -> None:
        """Delete the staged copies of blobs that are now in the node's image store. This blocks."""
        for digest in filter(self.is_stored, digests):
            self._uploaded.blob_path(digest).unlink(missing_ok=True)

    async def remove_abandoned(self) -> None:
        with suppress(FileNotFoundError):  # A push may finish at the same time.
            now = time.time()
            await asyncio.to_thread(self._uploaded.remove_partial, now - _UPLOAD_KEPT_S)
            await asyncio.to_thread(self._uploaded.remove_unreachable, now - _BLOB_KEPT_S)

    def _keep_verified(self, upload: Path, digest: str) -> None:
        with upload.open("rb") as file:
            found = f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"
            if found != digest:
                raise RequestError("DIGEST_INVALID", f"The uploaded data has the digest {found}.")
            os.fsync(file.fileno())
        target = self._uploaded.blob_path(digest)
        make_folder(target.parent)
        upload.rename(target)
        fsync_folder(target.parent)

    @contextmanager
    def _exclusive(self, key: str) -> Generator[Path]:
        """Lock an upload and yield its file, so that no other request can change it meanwhile."""
        self.upload_bytes(key)
        if key in self._busy_uploads:
            raise RequestError("BLOB_UPLOAD_INVALID", "Another request is using this upload.")
        self._busy_uploads.add(key)
        try:
            yield self._uploads / key
        finally:
            self._busy_uploads.remove(key)
