"""Simulate a network partition in a local cluster by dropping packets with nftables.

All outgoing connections come from 127.0.0.1, so the source address doesn't identify a node. The
rules match the group ID of the sending process instead (`LocalNode.group_id`). Replies on existing
connections are matched by the client's port.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import struct
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from swarm.local.errors import LocalError
from swarm.local.record import LocalCluster, LocalNode

_ESTABLISHED = "01"
_SOCKET_LINK = re.compile(r"socket:\[(\d+)\]")


def group_id(host: str) -> int:
    """Derive a node's Unix group ID from its IP address. Return 0 if not running as root."""
    if os.geteuid() != 0:
        return 0
    (number,) = struct.unpack("!I", socket.inet_aton(host))
    return int(number)


def cut(cluster: LocalCluster, names: Sequence[str]) -> None:
    """Partition the named nodes from all others, replacing any earlier partition.

    Raise LocalError if this machine doesn't support it.
    """
    inside = [cluster.node(name) for name in names]
    outside = [node for node in cluster.nodes if node not in inside]
    if not outside:
        raise LocalError("Give only some of the nodes. They are then cut off from the others.")
    _check_supported(cluster)
    table = _table_name(cluster)
    senders = [_drop_sent(inside, outside), _drop_sent(outside, inside)]
    _run_nft("\n".join([*_new_table(table), *(f"add rule ip {table} output {r}" for r in senders)]))
    # List the existing connections only after blocking new ones, so that none is missed.
    replies = [*_drop_answers(inside, outside), *_drop_answers(outside, inside)]
    if replies:
        _run_nft("\n".join(f"add rule ip {table} output {rule}" for rule in replies))


def heal(cluster: LocalCluster) -> None:
    if is_possible():
        table = _table_name(cluster)
        _run_nft(f"add table ip {table}\ndelete table ip {table}")


def is_possible() -> bool:
    return os.geteuid() == 0 and shutil.which("nft") is not None


def _check_supported(cluster: LocalCluster) -> None:
    if os.geteuid() != 0:
        raise LocalError('`partition` needs root. Begin it with `sudo "$(command -v swarmctl)"`.')
    if shutil.which("nft") is None:
        raise LocalError("`partition` needs nft. Install the package nftables.")
    if not all(node.group_id for node in cluster.nodes):
        raise LocalError("`partition` works only if root has started the cluster.")


def _table_name(cluster: LocalCluster) -> str:
    network = cluster.block.partition("/")[0]
    return "swarm_local_" + network.rpartition(".")[0].replace(".", "_")


def _new_table(table: str) -> list[str]:
    return [
        f"add table ip {table}",
        f"delete table ip {table}",
        f"add table ip {table}",
        f"add chain ip {table} output {{ type filter hook output priority 0; }}",
    ]


def _drop_sent(senders: Sequence[LocalNode], receivers: Sequence[LocalNode]) -> str:
    groups = ", ".join(str(node.group_id) for node in senders)
    return f"meta skgid {{ {groups} }} ip daddr {{ {_host_list(receivers)} }} drop"


def _drop_answers(clients: Sequence[LocalNode], servers: Sequence[LocalNode]) -> list[str]:
    """Return nftables rules that drop the packets of existing connections.

    The rules match by port in both directions, because packets from a closed socket can't be
    matched by group ID.
    """
    ports = sorted(_client_ports(clients, {node.host for node in servers}))
    if not ports:
        return []
    listed = ", ".join(map(str, ports))
    return [
        f"ip saddr {{ {_host_list(servers)} }} tcp dport {{ {listed} }} drop",
        f"ip daddr {{ {_host_list(servers)} }} tcp sport {{ {listed} }} drop",
    ]


def _host_list(nodes: Sequence[LocalNode]) -> str:
    return ", ".join(node.host for node in nodes)


def _client_ports(clients: Sequence[LocalNode], servers: set[str]) -> set[int]:
    own = _sockets_of({node.group_id for node in clients})
    return {port for port, peer, inode in _tcp_connections() if peer in servers and inode in own}


def _sockets_of(groups: set[int]) -> set[str]:
    """Return the inodes of all sockets opened by processes with these group IDs."""
    found: set[str] = set()
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        with suppress(OSError):
            if entry.stat().st_gid not in groups:
                continue
            for link in (entry / "fd").iterdir():
                with suppress(OSError):
                    match = _SOCKET_LINK.fullmatch(str(link.readlink()))
                    if match:
                        found.add(match.group(1))
    return found


def _tcp_connections() -> Iterator[tuple[int, str, str]]:
    """Yield the local port, peer address and inode of each established TCP connection."""
    for table in ("tcp", "tcp6"):
        with suppress(FileNotFoundError):
            for line in Path("/proc/net", table).read_text().splitlines()[1:]:
                fields = line.split()
                if fields[3] == _ESTABLISHED:
                    port = int(fields[1].rpartition(":")[2], 16)
                    yield port, _parse_address(fields[2]), fields[9]


def _parse_address(text: str) -> str:
    """Parse an IPv4 address from /proc/net/tcp or tcp6, which use host byte order."""
    word = text.partition(":")[0][-8:]
    return socket.inet_ntoa(struct.pack("=I", int(word, 16)))


def _run_nft(commands: str) -> None:
    done = subprocess.run(
        ["nft", "-f", "-"], input=commands, capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        said = " ".join(done.stderr.split())
        raise LocalError(f"nft can't filter packets here: {said}")
