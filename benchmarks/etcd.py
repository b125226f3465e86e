"""Measure the write throughput of a three-member etcd cluster on loopback."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import socket
import subprocess
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet

from benchmarks import processes
from benchmarks.closed_loop import CREATIONS, UPDATES, Act, Workload, closed_loop
from benchmarks.report import ETCD

_VALUE = b"v" * 256


class Etcd:
    def __init__(self, members: int = 3) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="bench-etcd-"))
        self._clients = [_free_port() for _ in range(members)]
        self._peers = [_free_port() for _ in range(members)]
        self.processes: list[subprocess.Popen[bytes]] = []

    async def start(self) -> str:
        """Start the members and return the leader's address. Raise RuntimeError on timeout."""
        group = ",".join(f"e{n}=http://127.0.0.1:{port}" for n, port in enumerate(self._peers))
        for number, (client, peer) in enumerate(zip(self._clients, self._peers, strict=True)):
            urls = {"client": f"http://127.0.0.1:{client}", "peer": f"http://127.0.0.1:{peer}"}
            self.processes.append(
                processes.start(
                    [
                        *("etcd", "--name", f"e{number}", "--log-level", "error"),
                        *("--data-dir", self.folder / str(number)),
                        *("--listen-client-urls", urls["client"]),
                        *("--advertise-client-urls", urls["client"]),
                        *("--listen-peer-urls", urls["peer"]),
                        *("--initial-advertise-peer-urls", urls["peer"]),
                        *("--initial-cluster", group),
                    ],
                    self.folder / f"log{number}",
                )
            )
        deadline = time.monotonic() + 30
        while not (address := await self._leader_address()):
            if time.monotonic() > deadline:
                raise RuntimeError(f"etcd: {processes.last_lines(self.folder / 'log0')}")
            await asyncio.sleep(0.1)
        return address

    async def _leader_address(self) -> str:
        for port in self._clients:
            address = f"127.0.0.1:{port}"
            with contextlib.suppress(grpc.aio.AioRpcError):
                async with grpc.aio.insecure_channel(address) as channel:
                    answer = decode_fields(
                        await _unary_call(channel, "Maintenance/Status")(b"", timeout=1)
                    )
                # In etcd's StatusResponse, field 4 is the leader's ID and field 1 is the header,
                # whose field 2 is the member's own ID.
                header = answer.get(1)
                if isinstance(header, bytes) and answer.get(4) == decode_fields(header).get(2):
                    return address
        return ""

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)


def _unary_call(
    channel: grpc.aio.Channel, method: str
) -> grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]:
    call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(
        f"/etcdserverpb.{method}"
    )
    return call


def put_request(key: bytes, value: bytes) -> bytes:
    """Encode an etcd PutRequest, with the key in field 1 and the value in field 2."""
    return b"\x0a" + _encode_varint(len(key)) + key + b"\x12" + _encode_varint(len(value)) + value


def decode_fields(message: bytes) -> dict[int, int | bytes]:
    """Decode a protobuf message into a dict from field number to the field's last value."""
    fields: Any = UnknownFieldSet(Empty.FromString(message))
    return {field.field_number: field.data for field in fields}


def _encode_varint(number: int) -> bytes:
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def _free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def _put_action(channels: list[grpc.aio.Channel], kind: str) -> Act:
    """Return a function that puts a new key or overwrites the client's key, per `kind`."""
    calls = [_unary_call(channel, "KV/Put") for channel in channels]

    async def put(client: int, number: int) -> None:
        key = f"{client}-{number}" if kind == CREATIONS else str(client)
        await calls[client](put_request(key.encode(), _VALUE), timeout=30)

    return put


async def measure_writes(workload: Workload) -> None:
    etcd = Etcd()
    try:
        address = await etcd.start()
        for clients in workload.client_counts:
            channels = [
                grpc.aio.insecure_channel(address, options=(("grpc.use_local_subchannel_pool", 1),))
                for _ in range(clients)
            ]
            for kind in (CREATIONS, UPDATES):
                put = partial(closed_loop, act=_put_action(channels, kind))
                await workload.measure(kind, clients, ETCD, [p.pid for p in etcd.processes], put)
            for channel in channels:
                await channel.close()
    finally:
        etcd.stop()
