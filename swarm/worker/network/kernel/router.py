"""Create, inspect and update the network namespace that acts as a node's router.

Every operation is idempotent, so the same code creates a new router, adopts an existing one after a
restart, and repairs one that is incomplete or damaged.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from swarm import api
from swarm.host.routes import read_routes
from swarm.worker.core.network import facts, neighbours, rules
from swarm.worker.core.network.facts import Chain, Element, Fact, Peer, Route, Rule, Step
from swarm.worker.network.kernel import conntrack, firewall, host, routing, watch
from swarm.worker.network.kernel.forwarding import Forwarding, revoke_forwarding
from swarm.worker.network.kernel.lan import leave_lan
from swarm.worker.network.kernel.names import RouterNames
from swarm.worker.network.kernel.namespace import CURRENT, NAMESPACES, Namespace, remove_namespace
from swarm.worker.network.kernel.neighbours import NeighbourTables
from swarm.worker.network.kernel.netlink import EXISTING, Netlink
from swarm.worker.network.kernel.nftables import Table, has_nftables
from swarm.worker.network.kernel.tunnels import TUNNELS, Tunnels
from swarm.worker.network.kernel.wireguard import WireGuard, check_wireguard, remove_wireguard
from swarm.worker.runtime.driver import TaskNetwork

log = logging.getLogger(__name__)

_RT_SCOPE_HOST = 254
_PLAIN_VXLAN = "vx0"  # A router from 0.4.0 has this device, which takes forged packets.
# The older iptables reports no changes, and reading its rules takes a new process.
_LEGACY_IPTABLES_PERIOD_S = 5.0
_SYSCTLS = {
    "ipv4/ip_forward": 1,
    # Reset sysctls inherited from the host, which could break policy routing and proxy ARP, or
    # open the host's loopback to tasks.
    **{
        f"ipv4/conf/{devices}/{name}": 0
        for devices in ("all", "default")
        for name in ("rp_filter", "send_redirects", "arp_ignore", "arp_filter", "route_localnet")
    },
    # Disable ICMP rate limiting, so that rejected connections always fail immediately.
    "ipv4/icmp_ratemask": 0,
    "ipv6/conf/default/disable_ipv6": 1,
    # Accept out-of-window TCP segments, which would otherwise cause resets (kubernetes#74839).
    "netfilter/nf_conntrack_tcp_be_liberal": 1,
    # If a task doesn't answer a SYN within this many seconds, the client's next SYN is
    # load-balanced again. The agent usually deletes the conntrack entry sooner, but can't while it
    # is restarting.
    "netfilter/nf_conntrack_tcp_timeout_syn_sent": 2,
    "netfilter/nf_conntrack_tcp_timeout_close_wait": rules.HALF_CLOSED_TIMEOUT_S,
}


class KernelRouter:
    """The blocking implementation behind `Router`. It must be used from a single thread."""

    def __init__(
        self, names: RouterNames, data_path_address: str, listen_host: str, key: bytes
    ) -> None:
        self._names = names
        self._tunnels: Tunnels | None = None
        self._checked_tunnels: set[str] = set()
        self._fixed_device_indexes: set[int] = set()
        self._listen_address = _choose_listen_address(listen_host)
        self._repairs: list[str] = []
        self._legacy_check_at = 0.0
        # The reason why our rules can't be added to the machine's firewall, or "".
        self.firewall_fault = ""
        # The reason why the last change of the router failed, or "".
        self.change_fault = ""
        watch.mark_thread_as_ours()
        with ExitStack() as stack:
            machine = stack.enter_context(closing(Namespace(CURRENT)))
            self._host = stack.enter_context(closing(Netlink(machine)))
            if not self._host.supports_kind("vxlan"):
                raise OSError("the kernel has no VXLAN")
            self._underlay = host.find_underlay(self._host, data_path_address)
            self._machine_id = host.identify_machine(self._host)
            host_table = rules.host_table(names.mark)
            self._host_table = stack.enter_context(closing(Table(machine, host_table)))
            self.namespace = stack.enter_context(closing(Namespace.ensure(names.namespace)))
            self._router = stack.enter_context(closing(Netlink(self.namespace)))
            self._table = stack.enter_context(closing(Table(self.namespace, rules.ROUTER_TABLE)))
            self._neighbours = stack.enter_context(closing(NeighbourTables(self.namespace)))
            self._router.delete_device(_PLAIN_VXLAN)
            check_wireguard(self._host)
            self._wireguard = WireGuard(self._host, self._router, names, key)
            self._forwarding = stack.enter_context(closing(Forwarding(self._host)))
            self._can_match_sockets = self._table.supports_rules(
                f"chain probe {{ {rules.MACHINE_SOCKET_RULE}; {rules.OPEN_CONNECTION}; }}"
            )
            can_count = self._table.supports_rules(f"chain probe {{ {rules.CONNECTION_COUNT}; }}")
            self._rules = rules.format_router_rules(can_count_connections=can_count)
            self._can_set_timeouts = self._host_table.supports_rules(
                rules.format_timeout_rules("lo")
            )
            self._machine_watch = stack.enter_context(closing(watch.watch_machine(machine)))
            self.routes = read_routes()
            self._restore_base()
            self._repairs.clear()
            self.watches = [stack.enter_context(closing(each)) for each in self._open_watches()]
            self._resources = stack.pop_all()

    def close(self) -> None:
        self._resources.close()

    @property
    def data_path(self) -> api.DataPath:
        return api.DataPath(
            address=self._underlay.address,
            port=self._tunnels.port if self._tunnels else 0,
            mtu=self._underlay.mtu,
            wireguard_key=self._wireguard.public_key,
            machine=self._machine_id,
        )

    @property
    def inner_address(self) -> str:
        return facts.inner_address(self._tunnels.number) if self._tunnels else ""

    def configure(self, number: int, port: int) -> None:
        if not number:
            return
        self._underlay = host.find_underlay(self._host, self._underlay.address)
        mtu = self._underlay.mtu
        self._tunnels = Tunnels(self._router, self._wireguard, self._names, mtu, number, port)
        self._restore_loopback()

    def load_task_rules(self, task_id: str, address: str) -> None:
        if self._can_match_sockets:
            path = NAMESPACES / f"{self._names.task_namespace_prefix}{task_id}"
            with closing(Namespace(path)) as task, closing(Table(task, rules.TASK_TABLE)) as table:
                table.ensure_rules(rules.format_task_rules(address), [])

    def read_facts(self) -> set[Fact]:
        in_tables = self._restore_base()
        self._restore_tunnels()
        return {*in_tables, *routing.read_facts(self._router), *self._wireguard.read_peers()}

    def check_machine(self) -> bool:
        """Repair the settings that no watch in `watches` covers. Return True if there are repairs.

        If the machine hasn't changed, this only reads a few small files.
        """
        self._restore_settings()
        self._repairs += self._host.namespace.set_sysctls(self.uplink.sysctls)
        if self._machine_watch.read_reports():
            self.routes = read_routes()
            self._restore_uplink()
            self._repairs += self._forwarding.restore()
        if time.monotonic() >= self._legacy_check_at:
            self._legacy_check_at = time.monotonic() + _LEGACY_IPTABLES_PERIOD_S
            if firewall.has_legacy_iptables():
                self._restore_firewall(firewall.allow_in_iptables)
        return bool(self._repairs)

    def take_repairs(self) -> list[str]:
        """Return a description of each setting that was repaired since the last call."""
        repairs = list(dict.fromkeys(self._repairs))
        self._repairs.clear()
        return repairs

    def perform_steps(self, steps: Sequence[Step]) -> None:
        failures: list[str] = []
        for step in steps:
            try:
                self._perform_step(step)
            except OSError as error:
                fact = (step.added or step.removed)[0]
                failures.append(f"can't change {fact}: {error.strerror or error}")
        self.change_fault = failures[0] if failures else ""
        if failures:
            raise OSError(failures[0])

    def create_link(self, device: str, network: TaskNetwork, peer: str, netns: str) -> None:
        self.delete_link(device)
        with closing(Namespace(Path(netns))) as namespace:
            other_end = {
                "ifname": peer,
                "address": facts.task_mac(network.address),
                "mtu": network.mtu,
                "net_ns_fd": namespace.descriptor,
            }
            # Use the same MTU on both ends, because a veth silently drops oversized packets.
            self._router.request(
                "link", "add", kind="veth", ifname=device, mtu=network.mtu, peer=other_end
            )
        self.namespace.set_sysctls(_list_link_sysctls(device))
        # Add the gateway address, so that the router's packets come from the task's own subnet.
        self._router.add_address(device, f"{network.gateway}/32")
        address = facts.strip_prefix(network.address)
        routing.add_fact(self._router, Route(f"{address}/32", "", device))

    def delete_link(self, device: str) -> None:
        self._router.delete_device(device)

    def renew_links(self, end_by_link: Mapping[tuple[str, str], float]) -> None:
        ends = {facts.Element("leased", link): end for link, end in end_by_link.items()}
        self._table.renew_elements(ends)

    def count_packets(self, address: str) -> int:
        return self._table.count_packets("leaving").get(address, 0)

    def forget_unanswered(self, addresses: Collection[str]) -> None:
        conntrack.forget_unanswered(self.namespace, addresses)

    def forget_unanswered_ports(self, ports: Collection[int]) -> None:
        conntrack.forget_unanswered_ports(self._host.namespace, self.uplink.router_address, ports)

    def forget_udp(self, addresses: Collection[str]) -> None:
        conntrack.forget_udp(self.namespace, addresses)

    def forget_udp_senders(self, addresses: Collection[str]) -> None:
        conntrack.forget_udp_senders(self.namespace, addresses)

    def forget_udp_ports(self, ports: Collection[int]) -> None:
        own = {str(each.address.ip) for each in self._host.list_addresses()}
        conntrack.forget_udp_ports(self._host.namespace, own, ports)
        conntrack.forget_udp_ports(self.namespace, {self.uplink.router_address}, ports)

    def _open_watches(self) -> list[watch.Watch]:
        _, host_table = rules.host_table(self._names.mark).split()
        _, table = rules.ROUTER_TABLE.split()
        _, guard_table = rules.GUARD_TABLE.split()
        is_fixed = self._fixed_device_indexes.__contains__
        return [
            watch.watch_nftables(
                self._host.namespace, host_table, guard_table, "FORWARD", "firewalld"
            ),
            watch.watch_nftables(self.namespace, table, neighbours.NEIGHBOUR_TABLE_NAME),
            watch.watch_routing(self.namespace, self._router.port_id, is_fixed),
        ]

    def _restore_base(self) -> set[Fact]:
        """Set up the router's basic devices and rules, and return its current nftables entries."""
        # Load the firewall rules before enabling forwarding, so that no packet goes unfiltered.
        in_router = self._table.ensure_rules(self._rules, self._repairs)
        in_router |= self._neighbours.ensure_rules(self._repairs)
        self._restore_settings()
        self._restore_loopback()
        self._router.request("link", "add", kind="bridge", ifname=facts.VOID, ignore=EXISTING)
        self._router.set_device(facts.VOID, state="up")
        routing.add_fixed_rules(self._router)
        self._restore_uplink()
        on_host = self._restore_host_table()
        for device in self._router.list_devices().values():
            if device.startswith(facts.LINK_PREFIX):
                self._repairs += self.namespace.set_sysctls(_list_link_sysctls(device))
        self._repairs += self._forwarding.restore()
        self._restore_firewall(firewall.allow_forwarding)
        self._watch_devices("lo", facts.VOID, facts.UPLINK)
        return in_router | {fact for fact in on_host if isinstance(fact, Element)}

    def _restore_settings(self) -> None:
        """Restore the sysctls and the namespace's name. The kernel reports no changes to them."""
        if self.namespace.restore_name():
            self._repairs.append(f"the name of the namespace {self._names.namespace}")
        self._repairs += [f"the router's {name}" for name in self.namespace.set_sysctls(_SYSCTLS)]
        self._repairs += host.raise_arp_limits(self._host)

    def _restore_uplink(self) -> None:
        mtu = self._underlay.mtu
        self.uplink = host.ensure_uplink(self._host, self._router, mtu, self._repairs)

    def _restore_firewall(self, allow: Callable[[str, str], list[str]]) -> None:
        try:
            self._repairs += allow(self.uplink.device, self._names.namespace)
            self.firewall_fault = ""
        except OSError as error:
            if not self.firewall_fault:
                log.warning("The machine's firewall may block published ports: %s", error)
            self.firewall_fault = str(error)

    def _restore_loopback(self) -> None:
        self._router.set_device("lo", state="up")
        # Every router has the same DNS address, so give it host scope to keep the kernel from using
        # it as a source IP.
        self._router.add_address("lo", f"{facts.DNS_ADDRESS}/32", scope=_RT_SCOPE_HOST)
        if self.inner_address:
            self._router.add_address("lo", f"{self.inner_address}/32")

    def _restore_host_table(self) -> set[Fact]:
        return self._host_table.ensure_rules(
            rules.format_host_rules(
                self._names.mark,
                device=self.uplink.device,
                host_address=self.uplink.host_address,
                router_address=self.uplink.router_address,
                listen_address=self._listen_address,
                tunnel_port=self._tunnels.port if self._tunnels else 0,
                can_match_sockets=self._can_match_sockets,
                can_set_timeouts=self._can_set_timeouts,
            ),
            self._repairs,
        )

    def _restore_tunnels(self) -> None:
        self._checked_tunnels.clear()
        for device in TUNNELS:
            if self._tunnels and self._router.find_index(device):
                try:
                    self._ensure_tunnel(device)
                except OSError:
                    # Delete the broken tunnel. If it still fails when we add its routes again, the
                    # error is reported then.
                    self._router.delete_device(device)

    def _ensure_tunnel(self, device: str) -> None:
        if device in self._checked_tunnels:
            return
        if self._tunnels is None:
            raise OSError("this node has no number yet")
        self._tunnels.ensure_device(device)
        self._checked_tunnels.add(device)
        self._watch_devices(device, facts.WIREGUARD)

    def _watch_devices(self, *devices: str) -> None:
        self._fixed_device_indexes.update(filter(None, map(self._router.find_index, devices)))

    def _perform_step(self, step: Step) -> None:
        fact = (step.added or step.removed)[0]
        match fact:
            case Element() if fact.map in facts.HOST_SETS:
                self._host_table.perform_step(step)
            case Element() if fact.map in facts.ARP_SETS:
                self._neighbours.perform_step(step)
            case Element() | Chain():
                self._table.perform_step(step)
            case Peer() if step.added:
                self._ensure_tunnel(facts.VXLAN)
                self._wireguard.add_peer(fact)
            case Peer():
                self._wireguard.remove_peer(fact)
            case _ if step.added:
                if not isinstance(fact, Rule) and fact.device in TUNNELS:
                    self._ensure_tunnel(fact.device)
                routing.add_fact(self._router, fact)
            case _:
                routing.remove_fact(self._router, fact)


def dismantle_router(names: RouterNames) -> None:
    """Tear down a router. Its namespace is deleted last, so a failed teardown can be retried."""
    with (
        closing(Namespace(CURRENT)) as machine,
        closing(Netlink(machine)) as outside,
        closing(Namespace.ensure(names.namespace)) as namespace,
        closing(Netlink(namespace)) as router,
    ):
        # Namespace cleanup is asynchronous, so delete devices now to free their ports and names.
        remove_wireguard(outside, router, names)
        leave_lan(names)
        uplink = host.find_uplink(outside, router)
        firewall.revoke_forwarding(uplink.device if uplink else None, names.namespace)
        # Ignore errors, because there is no table to delete if nftables is unavailable.
        with suppress(OSError), closing(Table(machine, rules.host_table(names.mark))) as table:
            table.delete()
        router.delete_device(facts.UPLINK)
        if has_nftables():
            revoke_forwarding(outside)
    remove_namespace(names.namespace)


def _list_link_sysctls(device: str) -> dict[str, int]:
    # Enable proxy ARP without a delay, so that traffic between tasks goes through the router.
    return {f"ipv4/conf/{device}/proxy_arp": 1, f"ipv4/neigh/{device}/proxy_delay": 0}


def _choose_listen_address(listen_host: str) -> str:
    """Return the IPv4 address on which the kernel publishes ports, or "" for all addresses."""
    if not listen_host or (address := host.resolve_host(listen_host)).is_unspecified:
        return ""
    # The userspace proxy handles IPv6. The NAT rules never match a loopback address, so returning
    # one turns them off.
    return str(address) if address.version == 4 else "127.0.0.1"
