"""Uploads to a container or a volume, whole or interrupted."""

import asyncio
import io
import tarfile
from collections.abc import AsyncIterator, Callable

import pytest

from swarm.worker.runtime.driver import Contents, RuntimeRefused

INTERRUPTIONS = ("cut", "cancelled")


def pack_file(name: str, content: bytes) -> bytes:
    member = tarfile.TarInfo(name)
    member.size = len(content)
    with tarfile.open(fileobj=(packed := io.BytesIO()), mode="w") as archive:
        archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()


def pack_header(name: str, kind: bytes, link: str = "") -> bytes:
    member = tarfile.TarInfo(name)
    member.type, member.linkname = kind, link
    return member.tobuf(tarfile.GNU_FORMAT)


async def send(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def interrupt_upload(
    contents: Contents, folder: str, name: str, how: str, halfway: Callable[[], None] = lambda: None
) -> None:
    """Send half of a file. Then end the stream, or cancel the call."""

    async def chunks() -> AsyncIterator[bytes]:
        # This is more than a pipe holds, so the receiver has begun when the next line runs.
        yield pack_file(name, bytes(8 << 20))[: 4 << 20]
        halfway()
        if how == "cancelled":
            upload.cancel()
            await asyncio.Event().wait()

    upload = asyncio.create_task(contents.write_files(folder, chunks()))
    with pytest.raises(asyncio.CancelledError if how == "cancelled" else RuntimeRefused):
        await upload
