"""Parse the output of `nft list ruleset` to find firewall chains that may block cluster traffic."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from swarm import api

_TABLE = re.compile(r"^table ((?:ip6?|inet) \S+) \{(.*?)^\}", re.MULTILINE | re.DOTALL)
_CHAIN = re.compile(r"^\tchain (\S+) \{(.*?)^\t\}", re.MULTILINE | re.DOTALL)
_DROPS_SOME = re.compile(r"\b(drop|reject)\b", re.IGNORECASE)
_DROPS_ALL = re.compile(r"policy drop|^\s*(counter )?(drop|reject)\b", re.MULTILINE)


class _Chain(NamedTuple):
    name: str  # The fully qualified chain name, such as "inet filter input".
    text: str
    table_text: str


def find_forward_faults(ruleset: str, device: str) -> Iterator[api.NetworkFault]:
    """Yield a fault for each firewall chain that drops traffic forwarded through `device`."""
    for chain in _list_chains(ruleset, "forward", "ip"):
        if _DROPS_ALL.search(chain.text) and not re.search(
            rf'"({device}|swarm\*)"', chain.table_text
        ):
            yield api.NetworkFault(
                problem=f'The firewall chain "{chain.name}" drops forwarded packets and has no '
                f"rule for {device}. This blocks published ports and the tasks' way out.",
                command=" && ".join(
                    f"nft insert rule {chain.name} {side} {device} accept"
                    for side in ("iifname", "oifname")
                ),
            )


def suggest_opening(ruleset: str, udp_port: int, *, ipv6: bool) -> str:
    """Return the command that opens a port, or "" if the firewall drops no incoming packets."""
    return " && ".join(
        _format_opening(chain, udp_port)
        for chain in _list_chains(ruleset, "input", "ip6" if ipv6 else "ip")
        if _DROPS_SOME.search(chain.text)
    )


def _format_opening(chain: _Chain, port: int) -> str:
    family, table, name = chain.name.split()
    if table == "firewalld":
        return f"firewall-cmd --permanent --add-port={port}/udp && firewall-cmd --reload"
    if "jump ufw" in chain.text:
        return f"ufw allow {port}/udp"
    if family != "inet" and (table, name) == ("filter", "INPUT"):
        return f"{family}tables -I INPUT -p udp --dport {port} -j ACCEPT"
    return f"nft insert rule {chain.name} udp dport {port} accept"


def _list_chains(ruleset: str, hook: str, family: str) -> Iterator[_Chain]:
    """Yield the firewall chains for a netfilter hook and IP family, excluding swarm's own."""
    for table, table_text in _TABLE.findall(ruleset):
        if table.split()[0] in (family, "inet") and " swarm_" not in table:
            for name, text in _CHAIN.findall(table_text):
                if f" hook {hook} " in text:
                    yield _Chain(f"{table} {name}", text, table_text)
