"""The nftables rules that let a router see whether a task has sent a packet to a neighbour.

The router answers each ARP request itself, so a route through another task also ends there. Without
these rules, it would send such packets to the outside, around a VPN container's tunnel. So it gives
out one MAC for all addresses of a network, except the gateway's. See docs/design/networks.md.
"""

# The kernel drops a frame for a foreign unicast MAC before nftables sees it. This one is multicast.
NEIGHBOUR_MAC = "03:53:57:00:00:00"
# An older agent doesn't touch these tables, so tasks that remember the MAC survive a downgrade.
NEIGHBOUR_TABLE_NAME = "swarm_neighbours"
ANSWER_TABLE = f"arp {NEIGHBOUR_TABLE_NAME}"
RECEIVE_TABLE = f"ip {NEIGHBOUR_TABLE_NAME}"

ANSWER_CHAINS = f"""
  # These sets have each network's subnet and gateway.
  set on_link {{ type ipv4_addr; flags interval; }}
  set gateways {{ type ipv4_addr; }}
  chain answer {{
    type filter hook output priority filter;
    oifname != "t-*" accept
    arp operation != reply accept
    arp saddr ip @on_link arp saddr ip != @gateways arp saddr ether set {NEIGHBOUR_MAC}
  }}
"""
RECEIVE_CHAINS = f"""
  # The kernel forwards only the frames that it takes for its own.
  chain receive {{
    type filter hook prerouting priority raw - 10;
    iifname "t-*" ether daddr {NEIGHBOUR_MAC} meta pkttype set host
  }}
"""
