"""A dataset's node and its standby, and streams that no `btrfs send` would write."""

from __future__ import annotations

import secrets
import struct
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

from swarm import api
from swarm.security.tls import node_channel
from swarm.worker.core import effects, events
from swarm.worker.volumes.copying import pipe
from tests.support.volumes.nodes import StepNode

# These numbers are from Linux's fs/btrfs/send.h.
_COMMANDS = {
    "subvol": 1, "snapshot": 2, "mkfile": 3, "mkdir": 4, "mknod": 5, "symlink": 8, "rename": 9,
    "link": 10, "unlink": 11, "set_xattr": 13, "write": 15, "clone": 16, "chmod": 18, "end": 21,
}  # fmt: skip
_ATTRIBUTES = {
    "uuid": 1, "ctransid": 2, "ino": 3, "mode": 5, "rdev": 8, "xattr_name": 13, "xattr_data": 14,
    "path": 15, "path_to": 16, "path_link": 17, "file_offset": 18, "data": 19, "clone_uuid": 20,
    "clone_ctransid": 21, "clone_path": 22, "clone_offset": 23, "clone_len": 24,
}  # fmt: skip
STREAM_HEADER = b"btrfs-stream\0" + struct.pack("<I", 1)


def label_of(node: StepNode, dataset_id: str = "d") -> api.CopyLabel:
    """Return the label of a node's dataset. Other datasets have a generation with their own id."""
    generation_id = node.generation_id if dataset_id == "d" else dataset_id
    return api.CopyLabel(dataset_id=dataset_id, generation_id=generation_id, lease_id="lease")


async def pair_up(node: StepNode, standby: StepNode, dataset_id: str = "d") -> Path:
    """Give a pooled dataset a standby, and return the folder of its volume `data`."""
    generation_id = label_of(node, dataset_id).generation_id
    await node.store.put_in_pool(generation_id)
    node.pairs[dataset_id] = standby.pairs[dataset_id] = api.StandbyPair(
        dataset_id=dataset_id, generation_id=generation_id, node_id=node.id, standby=standby.address
    )
    (data := node.store.data_of(generation_id, "data")).mkdir(parents=True, exist_ok=True)
    return data


def start_copy(node: StepNode, dataset_id: str = "d") -> None:
    copy = api.CopyStep(label=label_of(node, dataset_id), to=node.pairs[dataset_id].standby)
    node.steps.perform_effect(effects.SendCopy(copy))


async def wait_for_copy(node: StepNode) -> events.CopySent:
    event = await node.events.get()
    assert isinstance(event, events.CopySent)
    return event


async def send_copy(node: StepNode, dataset_id: str = "d") -> str:
    """Send a copy, and return its error."""
    start_copy(node, dataset_id)
    return (await wait_for_copy(node)).error


async def take_over(standby: StepNode) -> Path:
    """Put the standby's copy in force, and return the folder of its volume `data`."""
    assert await standby.run(take_over={"label": standby.copies["d"].label}) == ""
    standby.dataset.generation.id = standby.next_id
    return standby.folder_of("data")


def list_snapshots(node: StepNode, dataset_id: str = "d") -> list[Path]:
    return sorted(node.store.pool.copies_of(dataset_id).iterdir())


def find_copy(standby: StepNode, dataset_id: str = "d") -> Path:
    """Return the volume `data` in the only snapshot that the standby has."""
    (snapshot,) = list_snapshots(standby, dataset_id)
    return snapshot / "data/_data"


@asynccontextmanager
async def open_stream(node: StepNode, snapshot: str) -> AsyncGenerator[pipe.Call]:
    """Yield a call on which the standby waits for the snapshot's stream."""
    standby = node.pairs["d"].standby
    async with node_channel(standby.address, standby.node_id, node.bundle) as channel:
        first = api.PipeRequest(copy=label_of(node))
        call = await pipe.open_call(channel, standby, first, pipe.ACCEPT_TIMEOUT_S)
        await call.read()
        await call.write(api.PipeRequest(copy_header=api.CopyHeader(snapshot=snapshot)))
        yield call


async def read_error(call: pipe.Call) -> str:
    response = await call.read()
    assert isinstance(response, api.PipeResponse)
    assert response.HasField("end")
    return response.end.error


async def send_stream(node: StepNode, snapshot: str, *commands: bytes) -> str:
    """Send the commands as a complete stream, and return the standby's error."""
    async with open_stream(node, snapshot) as call:
        await call.write(api.PipeRequest(data=b"".join([STREAM_HEADER, *commands, encode("end")])))
        await call.write(api.PipeRequest(is_copy_complete=True))
        return await read_error(call)


def encode_subvol(name: str) -> bytes:
    return encode("subvol", path=name, uuid=secrets.token_bytes(16), ctransid=1)


def encode(command: str, **attributes: int | str | bytes) -> bytes:
    body = b""
    # A command that creates a file needs an inode number, and ignores it.
    for name, value in {"ino": 1, **attributes}.items():
        data = struct.pack("<Q", value) if isinstance(value, int) else value
        data = data.encode() if isinstance(data, str) else data
        body += struct.pack("<HH", _ATTRIBUTES[name], len(data)) + data
    head = struct.pack("<IH", len(body), _COMMANDS[command])
    return head + struct.pack("<I", _crc32c(head + bytes(4) + body)) + body


def _crc32c(data: bytes) -> int:
    crc = 0
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc
