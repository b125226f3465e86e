"""A fallback bridge network for nodes that lack the nftables or VXLAN support for overlays.

Like Docker's default bridge, it connects the node's containers to each other and to the host.
"""

from __future__ import annotations

import asyncio
import fcntl
import hashlib
import ipaddress
import json
import os
import shutil
import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from swarm.worker.core.network.facts import router_mark, task_mac
from swarm.worker.runtime.namespaces import NETNS_DIRECTORY, run_ip, run_tool
from swarm.worker.runtime.port import Identity, RuntimeFailed
from swarm.worker.uninterrupted import uninterrupted

# Container subnets come from these ranges. 172.29.0.0/16 is the fallback if 10.0.0.0/8 is in use.
POOLS = (ipaddress.IPv4Network("10.213.0.0/16"), ipaddress.IPv4Network("172.29.0.0/16"))
# A /22 subnet per node allows about 1,000 tasks per node and 64 nodes per machine.
PREFIX_LENGTH = 22
SUBNET_LOCK = Path("/run/swarm-subnets.lock")
LOOK_AGAIN_S = 10.0


class Bridge:
    """A node's container bridge, created for the first task and removed after the last.

    Each node picks an unused subnet, so several nodes or clusters can share a machine.
    """

    def __init__(self, identity: Identity, *, nat: bool) -> None:
        self._mark = router_mark(identity.cluster_id, identity.node_id)
        self.name = f"sw{self._mark}"
        self._nat = nat
        self._subnet: ipaddress.IPv4Network | None = None
        self._used: dict[str, str] = {}
        self._last_number = 1  # The last assigned IP address, as an offset into the subnet.
        self._lock = asyncio.Lock()
        self._nat_watcher: asyncio.Task[None] | None = None

    async def close(self) -> None:
        """Stop watching the NAT rules, but leave the tasks' networks in place."""
        if self._nat_watcher is not None:
            self._nat_watcher.cancel()
            await asyncio.gather(self._nat_watcher, return_exceptions=True)
            self._nat_watcher = None

    def restore_addresses(self, addresses: dict[str, str]) -> None:
        """Record the IP addresses of the tasks that existed before the agent restarted."""
        self._used = dict(addresses)

    @property
    def gateway(self) -> str:
        """The host's IP address on the bridge. It is only available once a task is attached."""
        assert self._subnet is not None, "the bridge comes with the first task"
        return str(self._subnet[1])

    def netns_name(self, task_id: str) -> str:
        return f"sw{self._mark}-{task_id}"

    def netns_path(self, task_id: str) -> str:
        return str(NETNS_DIRECTORY / self.netns_name(task_id))

    async def attach(self, task_id: str) -> str:
        """Create the task's network namespace and return its IP address.

        Raise RuntimeFailed if the network can't be set up.
        """
        async with self._lock:
            subnet = await self._ensure_bridge()
            address = self._free_address(subnet)
            self._used[task_id] = address
        name = self.netns_name(task_id)
        veth = _link_name(name)
        peer = f"eth0 address {task_mac(address)} netns {name}"
        try:
            await run_ip(
                [
                    f"netns add {name}",
                    f"link add {veth} type veth peer name {peer}",
                    f"link set {veth} master {self.name} up",
                ]
            )
            await run_ip(
                [
                    "link set lo up",
                    f"addr add {address}/{subnet.prefixlen} dev eth0",
                    "link set eth0 up",
                    f"route add default via {subnet[1]}",
                ],
                "-n",
                name,
            )
        except RuntimeFailed:
            await self.detach(task_id)
            raise
        return address

    async def detach(self, task_id: str) -> None:
        """Remove the task's namespace and veth link, and the bridge if no tasks are left."""
        name = self.netns_name(task_id)
        if (NETNS_DIRECTORY / name).exists():
            await _remove_netns(name)
        async with self._lock:
            self._used.pop(task_id, None)
            if not self._used and (self._subnet or _link_exists(self.name)):
                await self._remove_bridge()

    def _free_address(self, subnet: ipaddress.IPv4Network) -> str:
        """Return a free IP address in round-robin order.

        Clients may still send traffic to a recently released address, so we avoid reusing it right
        away.
        """
        taken = set(self._used.values())
        numbers = range(2, subnet.num_addresses - 1)
        first = self._last_number + 1 - numbers.start
        for number in (*numbers[first:], *numbers[:first]):
            address = str(subnet[number])
            if address not in taken:
                self._last_number = number
                return address
        raise RuntimeFailed(f"The container subnet {subnet} of this node is full.")

    async def _ensure_bridge(self) -> ipaddress.IPv4Network:
        if self._subnet is not None:
            return self._subnet
        async with _subnet_lock():
            used, own = await self._list_subnets()
            if own is None:
                own = self._choose_subnet(used)
                await run_ip(
                    [
                        f"link add {self.name} address {task_mac(str(own[1]))} type bridge",
                        f"addr add {own[1]}/{own.prefixlen} dev {self.name}",
                        f"link set {self.name} up",
                    ]
                )
            else:
                await self._adopt_bridge()
        if self._nat and shutil.which("nft") is not None:
            # NAT is optional, because containers can receive connections without it.
            with suppress(RuntimeFailed):
                await self._add_nat(own)
            self._nat_watcher = asyncio.create_task(self._watch_nat(own))
        self._subnet = own
        return own

    async def _adopt_bridge(self) -> None:
        """Take over an existing bridge, and remove namespaces left by a crashed agent."""
        # Pin the bridge's MAC address, which can otherwise change when a port is removed.
        current = await asyncio.to_thread(Path(f"/sys/class/net/{self.name}/address").read_text)
        await run_ip([f"link set {self.name} address {current.strip()}"])
        known = {self.netns_name(task_id) for task_id in self._used}
        for name in await asyncio.to_thread(_netns_names, self.netns_name("*")):
            if name not in known:
                # An orphaned namespace could have the same IP address as a new task.
                await _remove_netns(name)

    async def _list_subnets(
        self,
    ) -> tuple[list[ipaddress.IPv4Network], ipaddress.IPv4Network | None]:
        """Return the subnets in use on this machine, and our bridge's subnet if it exists."""
        used: list[ipaddress.IPv4Network] = []
        own: ipaddress.IPv4Network | None = None
        for link in json.loads(await run_tool("ip", "-j", "-4", "addr")):
            for address in link.get("addr_info", ()):
                subnet = ipaddress.IPv4Interface(
                    f"{address['local']}/{address['prefixlen']}"
                ).network
                used.append(subnet)
                if link["ifname"] == self.name:
                    own = subnet
        used += [
            ipaddress.IPv4Network(route["dst"], strict=False)
            for route in json.loads(await run_tool("ip", "-j", "-4", "route"))
            if route["dst"] != "default"
        ]
        return used, own

    def _choose_subnet(self, used: list[ipaddress.IPv4Network]) -> ipaddress.IPv4Network:
        for pool in POOLS:
            subnets = list(pool.subnets(new_prefix=PREFIX_LENGTH))
            # Start from a hash of the node ID, so that a node usually gets the same subnet.
            first = int(self._mark, 16) % len(subnets)
            for subnet in subnets[first:] + subnets[:first]:
                if not any(subnet.overlaps(other) for other in used):
                    return subnet
        raise RuntimeFailed(
            f"All subnets for containers in {' or '.join(map(str, POOLS))} are in use."
        )

    async def _add_nat(self, subnet: ipaddress.IPv4Network) -> None:
        """Add a masquerade rule so that containers can reach other machines."""
        await asyncio.to_thread(_forward_packets)
        table = self._table
        rules = f"""
            table ip {table}
            delete table ip {table}
            table ip {table} {{
                chain postrouting {{
                    type nat hook postrouting priority srcnat;
                    ip saddr {subnet} oifname != "{self.name}" masquerade
                }}
            }}
            """
        await run_tool("nft", "-f", "-", stdin=rules)

    @property
    def _table(self) -> str:
        return f"swarm_{self._mark}"

    async def _watch_nat(self, subnet: ipaddress.IPv4Network) -> None:
        """Restore the NAT table if it disappears, as it does when the firewall is reloaded."""
        while True:
            await asyncio.sleep(LOOK_AGAIN_S)
            try:
                await run_tool("nft", "list", "table", "ip", self._table)
            except (RuntimeFailed, OSError):
                # If nft fails, try again at the next periodic check.
                with suppress(RuntimeFailed, OSError):
                    await uninterrupted(self._add_nat(subnet))

    async def _remove_bridge(self) -> None:
        await self.close()
        with suppress(RuntimeFailed):
            await run_ip([f"link del {self.name}"])
        if self._nat and shutil.which("nft") is not None:
            with suppress(RuntimeFailed):
                await run_tool("nft", "delete", "table", "ip", self._table)
        self._subnet = None


def _link_exists(name: str) -> bool:
    try:
        socket.if_nametoindex(name)
    except OSError:
        return False
    return True


def _netns_names(pattern: str) -> list[str]:
    return [path.name for path in NETNS_DIRECTORY.glob(pattern)]


async def _remove_netns(name: str) -> None:
    # Delete the veth link explicitly, because the kernel cleans up namespaces asynchronously.
    with suppress(RuntimeFailed):
        await run_ip([f"link del {_link_name(name)}", f"netns del {name}"], "-force")


def _link_name(netns_name: str) -> str:
    """Return the name of the host end of a task's veth link, within the 15-character limit."""
    return f"sv{hashlib.sha256(netns_name.encode()).hexdigest()[:12]}"


def _forward_packets() -> None:
    forward = Path("/proc/sys/net/ipv4/ip_forward")
    if forward.read_text().strip() != "1":
        forward.write_text("1")


@asynccontextmanager
async def _subnet_lock() -> AsyncGenerator[None, None]:
    """Hold a machine-wide lock so that two agents can't choose the same subnet."""
    descriptor = os.open(SUBNET_LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        await asyncio.to_thread(fcntl.flock, descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)
