"""Tests for reading compressed layers."""

import hashlib
import io

from swarm.images.compression import LayerReader, zstd


def test_zeros_that_zstd_chunked_dropped_are_restored() -> None:
    """See https://github.com/containers/storage/issues/1771."""
    whole = b"x" * 512 + bytes(9728)
    diff_id = f"sha256:{hashlib.sha256(whole).hexdigest()}"
    for content, expected in ((whole[:1536], whole), (whole, whole), (b"other", b"other")):
        reader = LayerReader(io.BufferedReader(io.BytesIO(zstd.compress(content))), diff_id)
        assert b"".join(iter(lambda: reader.read(512), b"")) == expected  # noqa: B023
        assert (reader.digest == diff_id) == (expected == whole)
