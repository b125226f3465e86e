"""Read a node's network state with `ip` and `nft`, independently of the agent's own code."""

from __future__ import annotations

import json
import time

from tests.support.networks.lab import Node
from tests.support.waiting import WAIT_S

_LIST_LINKS = "ip -brief link | cut -d' ' -f1 | cut -d@ -f1"
_LIST_ROUTING = "ip -4 route show table all; ip rule; ip neigh show nud permanent"
_FILLED_BY_KERNEL = ("senders", "callers", "callers6", "task_callers")


def read_state(node: Node) -> set[str]:
    """Return a line for each link, route, rule, namespace, chain and element that a node has."""
    lines = node.run_in_router(f"{_LIST_LINKS}; {_LIST_ROUTING}").splitlines()
    lines += node.shell(f"{_LIST_LINKS}; grep nsfs /proc/mounts").splitlines()
    for run in (node.run, node.run_in_router):
        for entry in json.loads(run("nft --json list ruleset"))["nftables"]:
            ((kind, row),) = entry.items()
            if kind in ("chain", "map", "set") and row["table"].startswith("swarm"):
                items = row.get("elem", [""])
                if row["name"] in _FILLED_BY_KERNEL:
                    items = [""]
                elif row["name"] == "grpc_ports":
                    items = [len(items)]  # A restarted agent listens on another port.
                lines += [f"{kind} {row['name']} {item}" for item in items]
    return set(lines)


def read_settled_state(node: Node) -> set[str]:
    """Return the node's state once no task is leaving and two readings in a row agree."""
    deadline = time.monotonic() + WAIT_S
    previous: set[str] = set()
    while (state := read_state(node)) != previous or "set leaving " not in state:
        assert time.monotonic() < deadline, f"{node.name} keeps changing: {state ^ previous}"
        previous = state
        time.sleep(0.2)
    return state


def wait_for_state(node: Node, expected: set[str]) -> None:
    deadline = time.monotonic() + WAIT_S
    while (state := read_state(node)) != expected:
        difference = f"{node.name} has {state - expected} and lacks {expected - state}"
        assert time.monotonic() < deadline, difference
        time.sleep(0.2)
