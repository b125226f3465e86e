"""Tests for reading a tar archive in one pass."""

from __future__ import annotations

import io
import tarfile

import pytest

from swarm.images.bounded_tar import BoundedTarFile
from swarm.images.tar_members import read_content, read_members
from swarm.images.tar_streams import read_plain_tar


def read_all(archive: bytes) -> dict[str, bytes]:
    tar = read_plain_tar(BoundedTarFile, io.BytesIO(archive))
    return {member.name: b"".join(read_content(tar, member)) for member in read_members(tar)}


def pack(*members: tuple[tarfile.TarInfo, bytes]) -> bytes:
    with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w") as tar:
        for member, content in members:
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))
    return buffer.getvalue()


def test_holes_of_a_sparse_file_are_filled():
    sparse = tarfile.TarInfo("sparse")
    sparse.pax_headers = {"GNU.sparse.map": "3,2,600000,1", "GNU.sparse.size": "600003"}
    assert read_all(pack((sparse, b"abc"), (tarfile.TarInfo("next"), b"x"))) == {
        "sparse": bytes(3) + b"ab" + bytes(599_995) + b"c" + bytes(2),
        "next": b"x",
    }


def test_file_that_is_cut_off_is_an_error():
    with pytest.raises(tarfile.ReadError):
        read_all(pack((tarfile.TarInfo("file"), bytes(5000)))[:3000])
