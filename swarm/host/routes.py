"""List the IPv4 subnets to which this machine has routes, so that networks can avoid them."""

from __future__ import annotations

import subprocess
from collections.abc import Iterable
from ipaddress import IPv4Network, collapse_addresses
from itertools import islice

from swarm.model.limits import ROUTES_MAX
from swarm.model.networks.networks import ROUTER_SUBNET, parse_route

# A machine that speaks BGP can have a million routes.
_LINES_MAX = 10_000
# VPNs often keep their routes in a table of their own.
_COMMAND = ("ip", "-4", "-oneline", "route", "show", "table", "all", "type", "unicast")


def read_routes() -> list[str]:
    """Return the destinations of the machine's routes, or [] if `ip` isn't installed."""
    try:
        with subprocess.Popen(
            _COMMAND, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, errors="replace"
        ) as process:
            return summarize_routes(islice(process.stdout or (), _LINES_MAX))
    except OSError:
        return []


def summarize_routes(lines: Iterable[str]) -> list[str]:
    """Return the destinations in the output of `ip route`, merged and without our own.

    If there are too many, private and large subnets come first.
    """
    ours = IPv4Network(ROUTER_SUBNET)
    found = filter(None, (parse_route(line.partition(" ")[0]) for line in lines))
    merged = collapse_addresses(route for route in found if not route.subnet_of(ours))
    ranked = sorted(merged, key=lambda route: (route.is_global, route.prefixlen, route))
    return [str(route) for route in ranked[:ROUTES_MAX]]
