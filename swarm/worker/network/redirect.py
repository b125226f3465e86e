"""The nftables rules that redirect container traffic for virtual addresses to the agent."""

from __future__ import annotations

import asyncio
import hashlib
import shutil
from asyncio.subprocess import DEVNULL, PIPE

from swarm.model.stacks import NAMES_NETWORK, NAMES_SERVER


class RedirectError(Exception):
    """The nft command is missing or failed."""


class Redirect:
    """Manages this node's nftables table, replacing any left over from an earlier run.

    `bridge` is the interface on which container traffic arrives. Several nodes on one machine may
    share a bridge, so `add` registers the addresses that belong to this node.
    """

    def __init__(self, cluster_id: str, node_id: str, bridge: str) -> None:
        mark = hashlib.sha256(f"{cluster_id}\0{node_id}".encode()).hexdigest()[:10]
        self.table = f"swarm_names_{mark}"
        self._bridge = bridge
        self._ports = 0, 0
        self._tasks: set[str] = set()
        # Each change runs a separate nft process, so a lock keeps the changes in order.
        self._changing = asyncio.Lock()

    async def install(self, proxy_port: int, dns_port: int) -> None:
        """Create the nftables table with the redirect rules, or raise RedirectError."""
        self._ports = proxy_port, dns_port
        async with self._changing:
            await self._install()

    async def restore_table(self) -> bool:
        """Reinstall the table if it is missing, and return True if it was.

        Reloading the node's firewall usually flushes all tables. Raise RedirectError on failure.
        """
        async with self._changing:
            try:
                await _nft(f"list chain ip {self.table} own")
            except RedirectError:
                await self._install()
                return True
            return False

    async def _install(self) -> None:
        proxy_port, dns_port = self._ports
        elements = f"elements = {{ {', '.join(sorted(self._tasks))} }}" if self._tasks else ""
        rules = f"""
            ip daddr {NAMES_SERVER} meta l4proto {{ tcp, udp }} th dport 53 redirect to :{dns_port}
            ip daddr {NAMES_NETWORK} meta l4proto tcp redirect to :{proxy_port}
        """
        own = "\n".join(f"ip saddr @tasks {rule}" for rule in rules.strip().splitlines())
        rest = "\n".join(f'iifname "{self._bridge}" {rule}' for rule in rules.strip().splitlines())
        await _nft(
            f"""
            table ip {self.table}
            delete table ip {self.table}
            table ip {self.table} {{
                set tasks {{
                    type ipv4_addr
                    {elements}
                }}
                chain own {{
                    type nat hook prerouting priority dstnat - 20;
                    {own}
                }}
                chain rest {{
                    type nat hook prerouting priority dstnat - 10;
                    {rest}
                }}
                # Nobody else is served: what was not redirected here is not let in.
                chain guard {{
                    type filter hook input priority filter - 10;
                    ct status dnat accept
                    meta l4proto {{ tcp, udp }} th dport {{ {proxy_port}, {dns_port} }} drop
                }}
            }}
            """
        )

    async def add(self, address: str) -> None:
        """Register the address of a container on this node, or raise RedirectError."""
        async with self._changing:
            self._tasks.add(address)
            await _nft(f"add element ip {self.table} tasks {{ {address} }}")

    async def remove(self, address: str) -> None:
        """Unregister the address of a removed container, or raise RedirectError."""
        async with self._changing:
            self._tasks.discard(address)
            await _nft(f"delete element ip {self.table} tasks {{ {address} }}")

    async def uninstall(self) -> None:
        """Delete this node's nftables table if it exists, or raise RedirectError."""
        await _nft(f"table ip {self.table}\ndelete table ip {self.table}\n")


async def _nft(rules: str) -> None:
    if shutil.which("nft") is None:
        raise RedirectError("nft is not installed: install nftables")
    try:
        process = await asyncio.create_subprocess_exec(
            "nft", "-f", "-", stdin=PIPE, stdout=DEVNULL, stderr=PIPE
        )
        _, err = await process.communicate(rules.encode())
    except OSError as error:
        raise RedirectError(f"cannot run nft: {error.strerror or error}") from None
    if process.returncode != 0:
        said = " ".join(err.decode(errors="replace").split())
        raise RedirectError(f"nft: {said[:200] or process.returncode}")
