"""The nftables rules for a node's router and its host, in `nft` syntax.

Services are stored as elements of maps and sets instead of as rules, so the cost of a new
connection doesn't grow with the number of services.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from swarm import api
from swarm.model.limits import (
    CONNECTIONS_OF_STRANGERS,
    CONNECTIONS_PER_ADDRESS,
    DNS_QUERY_BYTES_MAX,
    ROUTER_PACKETS_PER_TASK,
    Rate,
)
from swarm.model.networks.networks import leads_outside
from swarm.model.networks.proxy import PROXY_NETWORK
from swarm.worker.core.network.facts import (
    DETOURED_DNS_PORT,
    DNS_ADDRESS,
    INNER_SUBNET,
    LINK_PREFIX,
    OUTSIDE_MARK,
    UPLINK_PREFIX,
    Chain,
    Element,
    Fact,
    Fields,
    Step,
)
from swarm.worker.core.network.neighbours import NEIGHBOUR_MAC

ROUTER_TABLE = "ip swarm"
TASK_TABLE = "ip swarm_task"
GUARD_TABLE = "ip swarm_forwarding"
# This rule matches if a program of the machine listens on a packet's destination. The agent marks
# its own sockets as transparent.
MACHINE_SOCKET_RULE = "socket transparent 0 return"
# This matches the packets of a connection whose handshake is complete.
OPEN_CONNECTION = "socket wildcard 0"
# VXLAN uses its standard port inside WireGuard. Keep this in sync with the `guard` chain below.
VXLAN_PORT = 4789
# The kernel forgets a connection that one side has closed after a minute of silence, and a later
# answer is lost (moby#29655). This is the kernel's timeout for a connection that is fully open.
HALF_CLOSED_TIMEOUT_S = 5 * 24 * 3600
# A domain's task on the proxy's own node gets this many connections, before the others get any.
NEAR_CONNECTIONS_MAX = 4

_UDP_HEADER_BYTES = 8
# TCP gets a reset, because the kernel limits the rate of ICMP errors.
_REJECT = ("meta l4proto tcp reject with tcp reset", "reject with icmp type admin-prohibited")


def _format_excess(rate: Rate) -> str:
    """Return the statement that matches the packets above a rate."""
    return f"limit rate over {rate.per_s:.0f}/second burst {rate.burst:.0f} packets"


_SENDER_LIMITS = f"""
table ip swarm {{
  # The kernel keeps a token bucket here for each task that has sent something to the router itself.
  set senders {{ type ipv4_addr; flags dynamic, timeout; timeout 10s; size 65535; }}
  # All tasks share the DNS server's socket, so one task's flood must not reach it.
  chain limit_senders {{
    type filter hook input priority filter;
    iifname != "t-*" accept
    # Tasks' answers to the proxy aren't limited.
    ct direction reply accept
    icmp type echo-reply drop
    udp length > {DNS_QUERY_BYTES_MAX + _UDP_HEADER_BYTES} drop
    update @senders {{ ip saddr {_format_excess(ROUTER_PACKETS_PER_TASK)} }} drop
  }}
}}
"""

_ROUTING = """
table ip swarm {
  # Each virtual address leads to the chain for its number of tasks: 10.0.1.2 : goto of_3
  map vips { type ipv4_addr : verdict; }
  # An address on the network of the cluster's proxy has only its domains' ports: 10.0.2.7 . 8000
  map domain_ports { type ipv4_addr . inet_service : verdict; }
  # The tasks behind a virtual address are numbered from 0: 10.0.1.2 . 0 : 10.0.1.31
  map slots { type ipv4_addr . mark : ipv4_addr; }
  # Each published port leads to the chain for its number of tasks: tcp . 8080 : goto port_of_3
  map ports { type inet_proto . inet_service : verdict; }
  # The tasks behind a published port are numbered from 0: tcp . 8080 . 0 : 10.0.1.31 . 80
  map port_slots { type inet_proto . inet_service . mark : ipv4_addr . inet_service; }
  # Each published range leads to its own chain: 10000-20000 : goto range_10000_of_3
  # Some versions of nft can't combine a protocol with a range, so each protocol has a map.
  map tcp_ranges { type inet_service : verdict; flags interval; }
  map udp_ranges { type inet_service : verdict; flags interval; }
  # The tasks behind a range are numbered from its first port: udp . 10000 : 10.0.1.31
  map range_slots { type inet_proto . mark : ipv4_addr; }
  # Each network's subnet leads to the chain that decides what its tasks may reach.
  map nets { type ipv4_addr : verdict; flags interval; }
  # The MAC of another node's router leads to that node's mark.
  map nodes { type ether_addr : mark; }
  # Each link of a task on this node is listed with the address that it may send from.
  set own { type ifname . ipv4_addr; }
  # If the task's data has a standby, its links are listed here instead, until their lease ends.
  set leased { type ifname . ipv4_addr; flags timeout; }
  # Each address of a task on this node leads to the chain that knows its subnet.
  map homes { type ipv4_addr : verdict; }
  # Each address of a task on this node is paired with itself, as nft can't compare two fields.
  set selves { type ipv4_addr . ipv4_addr; }
  # Image builds have these addresses.
  set builds { type ipv4_addr; }
  # The tasks with these addresses are stopping or have just ended.
  set leaving { type ipv4_addr; counter; }
  # A task on this node has recently refused a connection to these virtual addresses.
  set refusing { type ipv4_addr; flags dynamic, timeout; timeout 10s; size 65535; }

  # A client that uses one source port towards two nodes can reach the same task twice. The two
  # connections look alike, so each node gets its own zone in connection tracking. The kernel then
  # changes the second one's source port. The zone is the node's number, at the end of its MAC.
  chain separate_nodes {
    type filter hook prerouting priority raw;
    iifname "vx*" ct original zone set @ll,80,16
  }
  # Tasks see the client's own address, so answers need a mark to return through the right node.
  chain way_back {
    type filter hook prerouting priority mangle;
    iifname "vx*" ct state new ct mark set ether saddr map @nodes
    iifname "t-*" ct direction reply ct mark != 0 meta mark set ct mark
  }
  # To a task, an address outside its own subnet is outside the cluster, even if another network
  # has the same address. Such packets get a mark that routes them to the machine.
  chain way_out {
    type filter hook prerouting priority mangle;
    iifname "t-*" ct direction original ip daddr != { 127.0.0.11, 198.18.0.1 } ip saddr vmap @homes
  }
  # The router's own resets and ICMP errors must also return through the node that the client used.
  chain way_back_of_errors {
    type route hook output priority mangle;
    ct direction reply ct mark != 0 meta mark set ct mark
  }
  # A tunnel's outer packet would inherit the mark and be routed by it.
  chain unmark {
    type filter hook postrouting priority mangle;
    oifname "vx*" meta mark set 0
  }
  chain balance {
    type nat hook prerouting priority dstnat;
    iifname "up" meta l4proto . th dport vmap @ports
    iifname "up" tcp dport vmap @tcp_ranges
    iifname "up" udp dport vmap @udp_ranges
    iifname "t-*" meta mark 0 ip daddr vmap @vips
    iifname "t-*" meta mark 0 ip daddr . tcp dport vmap @domain_ports
    # Tasks also reach the DNS server at Docker's address for it.
    iifname "t-*" ip daddr 127.0.0.11 dnat to 198.18.0.1
  }
  # A task can't use another task's address, not even to ask the router's DNS server.
  chain check_sender {
    type filter hook prerouting priority raw;
    iifname "t-*" iifname . ip saddr != @own iifname . ip saddr != @leased drop
  }
  chain forward {
    type filter hook forward priority filter; policy drop;
    # A switch silently drops packets that are too large for this machine. So clients must not
    # learn a larger segment size from a task on a machine with a larger MTU.
    oifname "up" tcp flags & syn == syn tcp option maxseg size set rt mtu
    # A client that gets no answer sends its SYN again, and then reaches another task.
    # If the route leads to another node, a new task there has already taken over the address.
    ct state new oifname != "vx*" oifname != "up" ip daddr @leaving drop
    # This router or another one chose a task that has ended since. A repeated SYN chooses again.
    oifname "void" ct state new ct status dnat drop
    oifname "void" ct state new iifname "vx*" drop
    # Other connections to an address that no task has fail immediately.
    oifname "void" meta l4proto tcp reject with tcp reset
    oifname "void" reject with icmp type host-unreachable
    ct state established,related accept
    # The machine reaches tasks only through published ports.
    iifname "up" ct status dnat accept
    iifname "up" drop
    # Tasks leave through their own node, so this is a late answer in a flow that we have forgotten.
    # Its new entry would take all later answers, and the client wouldn't recognise their port.
    iifname "vx*" oifname "up" drop
    # A build shares its subnet with the tasks that have no network, but must not reach them.
    ip saddr @builds oifname != "up" reject with icmp type admin-prohibited
    ip saddr vmap @nets
    # A sender that is on no network is a client of another node's published port.
    iifname "vx*" oifname "t-*" accept
  }
  # A task could otherwise send VXLAN packets to its router, and so enter any network.
  chain guard {
    type filter hook input priority filter;
    udp dport 4789 iifname != "wg" drop
  }
  # The machine keeps sending a client's repeated SYNs here after the port has lost its last task.
  chain wait_for_task {
    type filter hook input priority filter;
    iifname "up" ct state new tcp flags syn drop
  }
  # Each match in `leaving` is counted, which shows when a stopping task's clients are done.
  chain count_requests {
    type filter hook postrouting priority filter;
    ct direction original ip daddr @leaving
  }
  chain count_answers {
    type filter hook prerouting priority filter;
    ct direction reply ip saddr @leaving
    tcp flags & rst == rst iifname "t-*" ct direction reply goto note_refusal
  }
  chain note_refusal {
    ct status & (dnat | assured) == dnat update @refusing { ct original ip daddr }
  }
  # The proxy connects from inside the router. A refusal lets it try another task immediately.
  chain proxy {
    type filter hook output priority filter;
    oifname != "vx*" ip daddr @leaving ct state new meta l4proto tcp reject with tcp reset
    oifname "void" ct state new meta l4proto tcp reject with tcp reset
  }
  # If the DNS server has crashed, nothing listens. Without the refusal, resolvers try again.
  chain hide_restart {
    type filter hook output priority filter;
    ip saddr 198.18.0.1 icmp type destination-unreachable ct reply ip saddr 198.18.0.1 drop
  }
  chain outside {
    type nat hook postrouting priority srcnat;
    oifname "up" masquerade
    # A task that reaches itself through a virtual address would drop packets from its own address.
    ip saddr . ip daddr @selves masquerade
  }
}
"""

_WAYS_OUT = f"""
table ip swarm {{
  # These links belong to tasks whose networks are all internal. One may be for published ports.
  set sealed {{ type ifname; }}
  chain refuse {{
    {"; ".join(_REJECT)}
  }}
  # Answers pass, so published ports work.
  chain guard_way_out {{
    type filter hook forward priority filter - 10;
    oifname != "up" accept
    ct direction reply accept
    iifname @sealed goto refuse
    # The task has a route through another task, such as a VPN client.
    ether daddr {NEIGHBOUR_MAC} goto refuse
  }}
  # On this port, the DNS server asks none of the machine's name servers.
  chain divert_queries {{
    type nat hook prerouting priority dstnat - 10;
    ip daddr != {DNS_ADDRESS} accept
    ether daddr {NEIGHBOUR_MAC} udp dport 53 dnat to {DNS_ADDRESS}:{DETOURED_DNS_PORT}
    ether daddr {NEIGHBOUR_MAC} tcp dport 53 dnat to {DNS_ADDRESS}:{DETOURED_DNS_PORT}
  }}
}}
"""

_ROUTER_RULES = _ROUTING + _SENDER_LIMITS + _WAYS_OUT
# A kernel that lacks this match treats a site as if it were always busy.
CONNECTION_COUNT = f"ct count {NEAR_CONNECTIONS_MAX}"


def format_router_rules(*, can_count_connections: bool) -> str:
    """Return the router's static rules."""
    is_calm = f"add @site_connections {{ ip daddr {CONNECTION_COUNT} }}"
    return f"""
{_ROUTER_RULES}
table {ROUTER_TABLE} {{
  # The kernel counts the open connections to each domain's virtual address here.
  set site_connections {{ type ipv4_addr; flags dynamic; size 65535; }}
  # The mark 1 says that a task on this node should get the connection.
  chain mark_near {{
    {f"ip daddr != @refusing {is_calm} meta mark set 1" if can_count_connections else ""}
  }}
}}
"""


def format_task_rules(address: str) -> str:
    """Return the rules for the namespace of a task that has several networks.

    A program that listens on its hostname has only this address. So a connection goes there
    if nothing listens where it arrives. A UDP server would answer from the wrong address.
    """
    return f"""
table {TASK_TABLE} {{
  # The task's own NAT rules come first.
  chain to_hostname {{
    type nat hook prerouting priority dstnat + 10;
    {MACHINE_SOCKET_RULE}
    meta l4proto tcp ip daddr != {address} fib daddr type local dnat to {address}
  }}
}}
"""


def host_table(mark: str) -> str:
    """Return the family and name of the node's nftables table in the host namespace."""
    return f"inet swarm_{mark}"


def format_timeout_rules(device: str) -> str:
    """Return the host's rules that keep half-closed connections through `device` alive.

    A sysctl would also change the timeouts of the machine's other connections.
    """
    return f"""
  ct timeout half_closed {{
    protocol tcp; l3proto ip; policy = {{ close_wait: {HALF_CLOSED_TIMEOUT_S} }};
  }}
  chain keep_half_closed {{
    type filter hook forward priority filter;
    iifname != "{device}" oifname != "{device}" accept
    meta nfproto ipv4 meta l4proto tcp ct state new ct timeout set "half_closed"
  }}
"""


def format_host_rules(
    mark: str,
    *,
    device: str,
    host_address: str,
    router_address: str,
    listen_address: str,
    tunnel_port: int,
    can_match_sockets: bool,
    can_set_timeouts: bool,
) -> str:
    """Return the host's nftables rules, which connect the router to external networks.

    `device` is the host's interface to the router. Ports are published on `listen_address`, or on
    all IPv4 addresses if `listen_address` is empty, unless a port has its own address.
    `tunnel_port` is WireGuard's UDP port, or 0 until the node knows it.
    """
    is_for_node = f"ip daddr {listen_address}" if listen_address else "fib daddr type local"
    is_published = "meta nfproto ipv4 meta l4proto . th dport @published"
    is_published_at = "meta l4proto . th dport . ip daddr @published_at"
    link_addresses = f"{{ {host_address}, {router_address} }}"
    is_too_often = _format_excess(CONNECTIONS_PER_ADDRESS)
    return f"""
table {host_table(mark)} {{
  # The router has tasks for these ports. The agent's proxy serves all other published ports.
  set published {{ type inet_proto . inet_service; }}
  # These ports are published on one address only: tcp . 5432 . 10.0.0.5
  set published_at {{ type inet_proto . inet_service . ipv4_addr; }}
  # The cluster's other machines have these addresses.
  set machines {{ type ipv4_addr; }}
  set machines6 {{ type ipv6_addr; }}
  set subnets {{ type ipv4_addr; flags interval; }}
  # swarmd and its agent serve mutual TLS on these ports.
  set grpc_ports {{ type inet_service; }}
  set callers {{ type ipv4_addr; flags dynamic; timeout 10s; size 1024; }}
  set callers6 {{ type ipv6_addr; flags dynamic; timeout 10s; size 1024; }}

  chain in {{
    type nat hook prerouting priority dstnat;
    # A neighbour could forge packets for a port that is published only on loopback.
    ip daddr 127.0.0.0/8 return
    # A service that publishes the tunnel's port must not receive the other nodes' packets.
    udp dport {tunnel_port} return
    # A port that the machine uses stays the machine's, even while no agent runs.
    {MACHINE_SOCKET_RULE if can_match_sockets else ""}
    {is_published} {is_for_node} dnat ip to {router_address}
    {is_published_at} fib daddr type local dnat ip to {router_address}
  }}
  # The machine's own clients use the router too, because the proxy ends with the agent.
  chain in_from_machine {{
    type nat hook output priority -100;
    # Loopback addresses can't leave the machine's namespace (docs/design/networks.md).
    ip daddr 127.0.0.0/8 return
    ip saddr 127.0.0.0/8 return
    udp dport {tunnel_port} return
    {is_published} {is_for_node} dnat ip to {router_address}
    {is_published_at} fib daddr type local dnat ip to {router_address}
  }}
  chain out {{
    type nat hook postrouting priority srcnat;
    # Low source ports keep tasks from passing for their node in another node's `limit_callers`.
    ip saddr {router_address} ip daddr @machines tcp sport >= 32768 masquerade to :1024-32767
    # This includes tasks that call a port of their own node, whose packets return to the router.
    ip saddr {router_address} masquerade
    # The router would mistake a client for a task if its address is in a network's subnet.
    ip saddr @subnets oifname "{device}" masquerade
    # Tasks would mistake this client for a node's proxy, and trust its PROXY header.
    ip saddr {INNER_SUBNET} oifname "{device}" masquerade
  }}
  # gRPC can't limit handshakes, and each of them takes memory (docs/design/security.md).
  chain limit_callers {{
    type filter hook input priority filter;
    meta l4proto != tcp accept
    tcp dport != @grpc_ports accept
    # Nodes and SSH tunnels never wait for strangers.
    iifname "lo" accept
    ip saddr @machines tcp sport >= 32768 accept
    ip6 saddr @machines6 accept
    # The last step of TCP's handshake has its own limit, because a stranger could save them up.
    tcp flags & syn == 0 {OPEN_CONNECTION if can_match_sockets else ""} accept
    tcp flags & syn == 0 {_format_excess(CONNECTIONS_OF_STRANGERS)} drop
    tcp flags & syn == 0 accept
    update @callers {{ ip saddr {is_too_often} }} drop
    # One machine usually has a whole /64.
    update @callers6 {{ ip6 saddr & ffff:ffff:ffff:ffff:: {is_too_often} }} drop
    {_format_excess(CONNECTIONS_OF_STRANGERS)} drop
  }}
  # The router gets only answers, and the packets that the chain `in` has sent to it.
  chain guard_router {{
    type filter hook forward priority filter;
    oifname "{device}" ct state established,related accept
    oifname "{device}" ct status dnat accept
    oifname "{device}" drop
  }}
  # Neighbours must not route packets to the addresses of the link to the router.
  chain guard_link {{
    type filter hook prerouting priority raw;
    ip daddr {link_addresses} iifname != "lo" iifname != "{UPLINK_PREFIX}*" drop
  }}
  # If a task could send from the tunnel's port, it would receive other nodes' packets as answers.
  # This chain comes after `out`, which can change the source port.
  chain guard_source_ports {{
    type filter hook postrouting priority srcnat + 1;
    udp sport {tunnel_port} ct direction original ct original ip saddr {router_address} drop
  }}
  {format_timeout_rules(device) if can_set_timeouts else ""}
}}
"""


def format_guard_rules(devices: Collection[str]) -> str:
    """Return the host's rules that let these devices forward only to the nodes' routers."""
    # With br_netfilter, bridged packets pass this chain too. They leave through the same device.
    drops = "\n".join(f'iifname "{each}" oifname != "{each}" drop' for each in sorted(devices))
    return f"""
table {GUARD_TABLE} {{
  chain guard {{
    type filter hook forward priority filter;
    oifname "{UPLINK_PREFIX}*" accept
    {drops}
  }}
}}
"""


class Access(NamedTuple):
    """The destinations that the tasks of a subnet may connect to."""

    subnet: str
    each_other: bool
    outside: bool


def name_network_chain(network: api.Network) -> str:
    """Return an nftables chain name that encodes the network's subnet and access policy."""
    kind = "open" if leads_outside(network) else "internal"
    if network.spec.ingress:
        kind = "closed" if network.sealed else "ingress"
    if network.spec.annotations.name == PROXY_NETWORK:
        kind = "proxy"
    return f"net_{network.subnet.replace('/', '_')}_{kind}"


def name_home_chain(subnet: str) -> str:
    """Return the name of the chain that marks packets for addresses outside the subnet."""
    return f"home_{subnet.replace('/', '_')}"


def parse_network_chain(name: str) -> Access:
    """Parse the subnet and access policy from a chain name such as "net_10.0.1.0_24_open"."""
    _, address, length, kind = name.split("_")
    each_other, outside = kind not in ("ingress", "closed"), kind not in ("internal", "closed")
    return Access(f"{address}/{length}", each_other, outside)


def chain_rules(name: str) -> list[str]:
    """Generate an nftables chain's rules from its name. Return [] for an unrecognized name."""
    # Pick backends at random, because a round-robin counter would be shared between services. Store
    # the chosen index in the packet mark, since nftables doesn't allow `numgen` in a map key.
    choose = "meta mark set numgen random mod"
    match name.split("_"):
        case ["of", count]:
            return [f"{choose} {count}", "dnat to ip daddr . meta mark map @slots"]
        case ["site", _, near, "of", count]:
            # The proxy keeps its few connections, so chance would spread them unevenly.
            # This chain belongs to one service, whose first `near` slots are on this node.
            take, send = "meta mark set numgen inc mod", "dnat to ip daddr . meta mark map @slots"
            # Under load, a near task gets twice the connections of a distant one.
            is_extra = f"numgen inc mod {int(count) + int(near)} < {near}"
            preferring = [
                "jump mark_near",
                f"meta mark 0 ip daddr != @refusing {is_extra} meta mark set 1",
                f"meta mark 1 {take} {near} {send}",
            ]
            return [*(preferring if near != "0" else ()), f"{take} {count} {send}"]
        case ["port", "of", count]:
            slot = "meta l4proto . th dport . meta mark"
            return [f"{choose} {count}", f"dnat ip to {slot} map @port_slots"]
        case ["range", first, "of", count]:
            slot = "meta l4proto . meta mark"
            return [f"{choose} {count} offset {first}", f"dnat to {slot} map @range_slots"]
        case ["home", address, length]:
            return [f"ip daddr != {address}/{length} meta mark set {OUTSIDE_MARK}"]
        case ["net", _, _, "proxy"]:
            # Only `domain_ports` leads out of this network. Another node's router has checked that.
            return ["ct status dnat accept", 'iifname "vx*" oifname "t-*" accept', *_REJECT]
        case ["net", _, _, _]:
            access = parse_network_chain(name)
            return [
                *([f"ip daddr {access.subnet} accept"] if access.each_other else []),
                *(['oifname "up" accept'] if access.outside else []),
                *_REJECT,
            ]
        case _:
            return []


def format_step(step: Step, table: str) -> str:
    """Return the `nft` commands that apply a change to the given table."""
    lines = [
        *_format_elements("delete", step.removed, table),
        *_format_elements("add", step.added, table),
    ]
    for fact in step.removed:
        if isinstance(fact, Chain):
            lines += [f"{verb} chain {table} {fact.name}" for verb in ("flush", "delete")]
    for fact in step.added:
        if isinstance(fact, Chain):
            lines += [f"{verb} chain {table} {fact.name}" for verb in ("add", "flush")]
            lines += [f"add rule {table} {fact.name} {rule}" for rule in chain_rules(fact.name)]
    return "\n".join(lines)


def format_renewal(seconds_by_element: Mapping[Element, float], table: str) -> str:
    """Return the `nft` commands that give elements new timeouts, or delete them if none is left.

    Kernels before 6.12 can't change a timeout, and no kernel deletes a missing element.
    """
    lines = [
        line
        for verb in ("add", "delete")
        for line in _format_elements(verb, seconds_by_element, table)
    ]
    for element, seconds in seconds_by_element.items():
        # A timeout of 0 would never end.
        if (left_ms := int(seconds * 1000)) > 0:
            text = f"{_format_fields(element.key)} timeout {left_ms}ms"
            lines.append(f"add element {table} {element.map} {{ {text} }}")
    return "\n".join(lines)


def _format_elements(verb: str, facts: Iterable[Fact], table: str) -> Iterator[str]:
    texts_by_map: dict[str, list[str]] = {}
    for fact in facts:
        if isinstance(fact, Element):
            value = f" : {_format_fields(fact.value)}" if fact.value and verb == "add" else ""
            texts_by_map.setdefault(fact.map, []).append(_format_fields(fact.key) + value)
    for name, texts in texts_by_map.items():
        yield f"{verb} element {table} {name} {{ {', '.join(texts)} }}"


def _format_fields(fields: Fields) -> str:
    return " . ".join(
        f'"{field}"' if field.startswith(LINK_PREFIX) else field for field in map(str, fields)
    )
