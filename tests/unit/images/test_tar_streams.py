"""Reading and writing tar archives that can't seek."""

import gzip
import io
import tarfile
from typing import Any

import pytest

from swarm.host.chunks import open_chunks
from swarm.images.tar_streams import read_tar, write_tar


def pack(**content_by_name: bytes) -> bytes:
    with write_tar(packed := io.BytesIO()) as archive:
        for name, content in content_by_name.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()


def open_archive(data: bytes) -> tarfile.TarFile:
    pipe: Any = open_chunks(iter([data]))
    return read_tar(tarfile.TarFile, pipe)


@pytest.mark.parametrize("encode", [bytes, gzip.compress])
def test_members_can_be_skipped_or_read(encode) -> None:
    with open_archive(encode(pack(skipped=bytes(700_001), read=b"content"))) as archive:
        files = (archive.extractfile(member) for member in archive if member.name == "read")
        assert [file and file.read() for file in files] == [b"content"]


def test_earlier_member_is_out_of_reach() -> None:
    with open_archive(pack(first=b"1", second=b"2")) as archive:
        file = archive.extractfile(archive.getmembers()[0])
        assert file is not None
        with pytest.raises(tarfile.StreamError):
            file.read()


def test_archive_that_ends_in_a_skipped_member_is_an_error() -> None:
    with open_archive(pack(file=bytes(5000))[:3000]) as archive, pytest.raises(tarfile.ReadError):
        archive.getmembers()
