"""A swarmd that submits Raft proposals itself, to measure writes without the API.

Usage: python -m benchmarks.proposing_daemon [SWARMD OPTIONS]

It reads a line "CLIENTS SECONDS" from `proposals.sock`, next to the daemon's socket. It replies
with a JSON line holding the latencies and the elapsed time, in seconds.
"""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import swarm.node.node as node_module
from benchmarks.closed_loop import closed_loop
from swarm import api
from swarm.node.main import main
from swarm.node.node import Node

SOCKET = "proposals.sock"
# The payload has the same size as the values in the etcd benchmark.
_PAYLOAD = "v" * 256


class ProposingNode(Node):
    async def start(self) -> None:
        await super().start()
        path = Path(self.identity.config.socket).with_name(SOCKET)
        self._proposals = await asyncio.start_unix_server(self._handle_client, path)

    async def _handle_client(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        clients, seconds = (await reader.readline()).split()
        result = await closed_loop(int(clients), float(seconds), self._propose_once)
        writer.write(json.dumps(result).encode() + b"\n")
        writer.close()

    async def _propose_once(self, client: int, number: int) -> None:
        del client, number
        assert self.manager_server is not None
        await self.manager_server.manager.propose(api.Transaction(who=_PAYLOAD))


if __name__ == "__main__":
    node_module.Node = ProposingNode
    main()
