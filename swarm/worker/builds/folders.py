"""Gives BuildKit the folders of a build, from a client or from this node.

BuildKit keeps a copy of each folder. It compares that with a listing, and asks for the files that
differ. Source: github.com/tonistiigi/fsutil, the protocol at the top of receive.go.
"""

from __future__ import annotations

import asyncio
import stat
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from swarm import api
from swarm.api.v1.buildkit_pb2 import BuildkitPacket as Packet
from swarm.host.background import cancel_and_wait
from swarm.images.archives import UnusableArchive, open_archive, read_file, unpack
from swarm.images.context import CAPABILITIES, GO_SPECIAL_BITS, GO_TYPES, ContextReader, Folder
from swarm.images.dockerignore import check_uploaded_ignore
from swarm.images.room import check_room
from swarm.model.limits import BUILD_CONTEXT_ENTRIES_MAX, DOCKERFILE_BYTES_MAX
from swarm.worker.runtime.driver import RuntimeRefused

_FILES_PER_QUERY = 2_000  # Their chunks must fit into one list of a request.
_PERMISSIONS = 0o777 | sum(GO_SPECIAL_BITS.values())
_END_TIMEOUT_S = 10.0  # A client only has to finish the message that it is sending.


class Folders:
    """The folders of one owner. `ask` yields the owner's answers to a query."""

    def __init__(self, ask: Callable[[api.ContextQuery], AsyncIterator[api.ContextAnswer]]) -> None:
        self._ask = ask
        self._lock = asyncio.Lock()
        self._is_mid_answer = False

    async def ask_agent(self, name: str, request: bytes) -> bytes:
        """Return the reply of one of the owner's SSH agents."""

        async def exchange() -> bytes:
            async with self._lock:
                query = api.ContextQuery(ssh=api.ContextQuery.SshRequest(id=name, data=request))
                return b"" if self._is_mid_answer else (await anext(self._ask(query))).ssh_reply

        # A step can end at any time, and its reply must not be taken for the next answer.
        return await asyncio.shield(exchange())

    async def transfer(
        self,
        listing: api.ContextQuery.Listing,
        received: AsyncIterator[Packet],
        send: Callable[[Packet], Awaitable[None]],
    ) -> None:
        """Bring BuildKit's copy of a folder up to date. Raise RuntimeRefused if its owner fails."""
        wanted = asyncio.Queue[int | None]()

        async def collect_requests() -> None:
            async for packet in received:
                if packet.kind != Packet.KIND_REQUEST:
                    break
                wanted.put_nowait(packet.position)
            wanted.put_nowait(None)

        collecting = asyncio.create_task(collect_requests())
        try:
            async with self._lock:
                await self._relay_answers(api.ContextQuery(listing=listing), send)
                await send(Packet())
                while positions := await _take_positions(wanted):
                    contents = api.ContextQuery.Contents(positions=positions)
                    await self._relay_answers(api.ContextQuery(contents=contents), send)
            await send(Packet(kind=Packet.KIND_FINISHED))
        finally:
            await cancel_and_wait(collecting)

    async def _relay_answers(
        self, query: api.ContextQuery, send: Callable[[Packet], Awaitable[None]]
    ) -> None:
        if self._is_mid_answer:
            # The rest of the earlier answer would end up in other files.
            raise RuntimeRefused("The transfer of the build context was interrupted.")
        self._is_mid_answer = True
        entries = 0
        async for answer in self._ask(query):
            entries += len(answer.entries)
            if answer.error or entries > BUILD_CONTEXT_ENTRIES_MAX:
                raise RuntimeRefused(
                    answer.error or "The build context has too many files. Add a .dockerignore."
                )
            for entry in answer.entries:
                await send(Packet(entry=_check_entry(entry)))
            for chunk in answer.chunks:
                await send(Packet(kind=Packet.KIND_DATA, position=chunk.position, data=chunk.data))
            if answer.is_last:
                self._is_mid_answer = False
                return


async def _take_positions(wanted: asyncio.Queue[int | None]) -> list[int]:
    """Wait for a batch of requests. Return an empty list when BuildKit wants nothing more."""
    batch = [await wanted.get()]
    batch += [wanted.get_nowait() for _ in range(min(wanted.qsize(), _FILES_PER_QUERY))]
    positions = [position for position in batch if position is not None]
    return positions if positions == batch else []


def _check_entry(entry: api.ContextEntry) -> api.ContextEntry:
    """Refuse devices, hard links and paths that leave the context. BuildKit checks the order."""
    entry.DiscardUnknownFields()
    kind = entry.mode & ~_PERMISSIONS
    if (
        kind not in GO_TYPES.values()
        or bool(entry.link_target) != (kind == GO_TYPES[stat.S_IFLNK])
        or not {b"", b".", b".."}.isdisjoint(entry.path.split(b"/"))
        or not set(entry.attributes) <= (set() if kind else {CAPABILITIES})
    ):
        raise RuntimeRefused(f"The build context has the invalid entry {entry.path[:200]!r}.")
    return entry


@asynccontextmanager
async def ask_client(
    requests: AsyncIterator[api.BuildImageRequest],
    send: Callable[[api.ImageProgress], Awaitable[None]],
) -> AsyncGenerator[Folders]:
    """Yield the folders of the client that sends `requests`."""
    answers = asyncio.Queue[api.ContextAnswer](1)
    gone = api.ContextAnswer(error="The client has stopped sending the build context.")

    async def receive_answers() -> None:
        async for request in requests:
            await answers.put(request.answer)
        while True:
            await answers.put(gone)

    async def ask(query: api.ContextQuery) -> AsyncIterator[api.ContextAnswer]:
        await send(api.ImageProgress(query=query))
        while True:
            yield await answers.get()

    receiving = asyncio.create_task(receive_answers())
    try:
        yield Folders(ask)
    except Exception:
        # A caller that is still writing when the call fails would see only an internal error.
        with suppress(TimeoutError):
            async with asyncio.timeout(_END_TIMEOUT_S):
                async for answer in ask(api.ContextQuery()):
                    if answer is gone:
                        break
        raise
    finally:
        await cancel_and_wait(receiving)


def read_folder(root: Path) -> Folders:
    """Return a folder of this node as the main context."""
    reader = ContextReader({"": Folder(root)})

    async def ask(query: api.ContextQuery) -> AsyncIterator[api.ContextAnswer]:
        if query.HasField("listing"):
            # A Dockerfile chooses these patterns, and megabytes of them would keep the node busy.
            query = api.ContextQuery(listing=api.ContextQuery.Listing())
        answers = reader.answer(query)
        while answer := await asyncio.to_thread(next, answers, None):
            yield answer

    return Folders(ask)


def write_folder(root: Path, text_by_name: Mapping[str, str]) -> Folders:
    """Write text files, and return their folder as the main context."""
    for name, text in text_by_name.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(text.encode())
        (root / name).chmod(0o644)
    return read_folder(root)


def unpack_context(archive: Path, settings: api.BuildSettings) -> Folders:
    """Extract an uploaded context beside its archive, and put its Dockerfile into `settings`.

    Raise RuntimeRefused if the archive is invalid or unsafe, or has no such Dockerfile.
    """
    root, name = archive.with_suffix(""), settings.dockerfile or "Dockerfile"
    root.mkdir()
    try:
        with archive.open("rb") as file:
            with open_archive(file) as tar:
                check_uploaded_ignore(tar, name)
                text = read_file(tar, name, DOCKERFILE_BYTES_MAX)
                check_room(root, sum(member.size for member in tar), "the build context")
            file.seek(0)
            unpack(file, root)
    except UnusableArchive as error:
        raise RuntimeRefused(f"The build context can't be used: {error}") from None
    if text is None:
        raise RuntimeRefused(f"The build context has no Dockerfile named {name}.")
    archive.unlink()
    settings.dockerfile_text = text
    settings.contexts.clear()
    del settings.ssh_ids[:]
    return read_folder(root)
