"""A plain process shares the node's files, so they must never be exported or committed."""

import pytest

from swarm.worker.drivers.monitored.contents import LocalContents, read_process_list
from swarm.worker.runtime.driver import RuntimeRefused


async def no_pids() -> list[int]:
    return []


async def test_plain_process_has_no_root_to_export_or_commit() -> None:
    contents = LocalContents(no_pids)
    with pytest.raises(RuntimeRefused, match="plain process"):
        await anext(contents.read_root(list_changes=False))
    async with contents.take_snapshot(pause=False) as snapshot:
        with pytest.raises(RuntimeRefused, match="plain process"):
            await anext(snapshot.chunks)


async def test_endless_list_of_processes_is_refused() -> None:
    async def read(size: int) -> bytes:
        return bytes(size)

    with pytest.raises(RuntimeRefused, match="too long"):
        await read_process_list(read)
