"""Allocate a loopback block 127.X.Y.0/24 to each local cluster, one address per node.

There is no central registry of blocks. The cluster's folder name is hashed to one of about 64,000
blocks, so collisions are rare. Binding to a block shows whether it is in use: a starting cluster
holds a placeholder port, and a running cluster holds its first manager's port.
"""

from __future__ import annotations

import hashlib
import ipaddress
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from swarm.local.errors import LocalError
from swarm.model.networks.networks import JOIN_PORT

NODES_MAX = 200

_BLOCKS = 254 * 256  # Blocks start at 127.1.0.0/24, because hostnames often resolve to 127.0.*.*.
_TRIES = 64
_CLAIM_HOST = 254
# A loopback address that no cluster uses. If a port is in use even here, another program (such as
# Docker Swarm) must be listening on 0.0.0.0.
_PROBE_HOST = "127.0.254.254"
_JOIN_PORTS = (JOIN_PORT, *range(12377, 65000, 10000))


@dataclass(frozen=True, slots=True)
class Claim:
    """Addresses reserved for a cluster while it starts.

    Call `release` only after the first manager is listening, or another cluster could take the
    addresses.
    """

    block: str
    hosts: list[str]
    # On each host, this port accepts joins, and the next one serves the cluster's members.
    port: int
    placeholder: socket.socket

    def release(self) -> None:
        self.placeholder.close()


def claim(folder: Path, nodes: int) -> Claim:
    """Reserve an address block for the cluster in `folder`, or raise LocalError."""
    if nodes > NODES_MAX:
        raise LocalError(
            f"{nodes} nodes are too many. A local cluster can have at most {NODES_MAX}."
        )
    port = next((port for port in _JOIN_PORTS if _are_free(_PROBE_HOST, port)), JOIN_PORT)
    for block in _candidate_blocks(folder):
        try:
            held = socket.create_server((_host_in(block, _CLAIM_HOST), port))
        except OSError:
            continue
        if _are_free(_host_in(block, 1), port):
            hosts = [_host_in(block, number) for number in range(1, nodes + 1)]
            return Claim(block, hosts, port, held)
        held.close()
    raise LocalError(f"No free block of addresses was found in 127.0.0.0/8 after {_TRIES} tries.")


def _candidate_blocks(folder: Path) -> Iterator[str]:
    digest = hashlib.sha256(bytes(folder.absolute())).digest()
    first = int.from_bytes(digest[:8], "big") % _BLOCKS
    for number in range(_TRIES):
        high, low = divmod((first + number * 257) % _BLOCKS, 256)
        yield f"127.{high + 1}.{low}.0/24"


def _host_in(block: str, number: int) -> str:
    return str(ipaddress.ip_network(block)[number])


def is_free(host: str, port: int) -> bool:
    try:
        # This sets SO_REUSEADDR, so connections in TIME_WAIT don't make the port look taken.
        socket.create_server((host, port)).close()
    except OSError:
        return False
    return True


def _are_free(host: str, port: int) -> bool:
    """Return True if both ports that a node needs, `port` and `port + 1`, are free."""
    return is_free(host, port) and is_free(host, port + 1)
