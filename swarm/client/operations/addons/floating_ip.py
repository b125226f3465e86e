"""Check a floating address before and after its deployment.

A running keepalived proves nothing, so one-off containers look at the nodes' own networks.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection, Mapping
from contextlib import ExitStack

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.addons.addon import Values
from swarm.client.operations.containers import remove_if_exists
from swarm.client.operations.logs import read_tail
from swarm.client.operations.runs import watch_briefly
from swarm.compose.stack import Stack
from swarm.model.services.containers import Container
from swarm.model.services.tasks import is_terminal
from swarm.model.text import name_all
from swarm.model.time.durations import NS_PER_HOUR

# Maps each node's name to the words that `deploy/floating-ip/floating-ip probe` has printed there.
Findings = Mapping[str, Collection[str]]

# A node may first have to copy the image.
_PROBE_TIMEOUT_S = 300
# A node takes the address after it has heard no holder for 3.6 s (RFC 3768, section 6.1).
_ELECTION_S = 5


def check_cluster(client: Client, values: Values) -> None:
    """Raise SwarmError unless there is an address, and two nodes that may hold it."""
    if "ADDRESS" not in values:
        raise SwarmError("Name a free address in your nodes' subnet, as in ADDRESS=192.168.1.100.")
    for view in client.nodes.list():
        if view.node.status.address == values["ADDRESS"]:
            name = view.node.description.hostname
            raise SwarmError(f"{values['ADDRESS']} belongs to node {name}. Choose a free address.")
    if (count := len(_list_candidates(client))) < 2:
        raise SwarmError(
            f"A floating address needs two active nodes that allow host-network, but has {count}. "
            'Put `allow = ["host-network"]` into /etc/swarm/swarmd.toml on each node, and run '
            "`systemctl reload swarmd`."
        )


def check_network(client: Client, stack: Stack, values: Values, kept: Values) -> None:
    is_new = values["ADDRESS"] != kept.get("ADDRESS")
    if problem := judge_network(_probe(client, stack, 0), values, is_new=is_new):
        raise SwarmError(problem)


def check_address(client: Client, stack: Stack, values: Values) -> str:
    findings = _probe(client, stack, _ELECTION_S)
    if problem := judge_address(findings, values["ADDRESS"]):
        raise SwarmError(f"{problem} `swarmctl stack rm {stack.name}` removes the add-on.")
    return f"The address answers, and can move between the {name_all('node', sorted(findings))}."


def judge_network(findings: Findings, values: Values, *, is_new: bool) -> str:
    """Return the reason why the nodes can't take the address, or ""."""
    address = values["ADDRESS"]
    if nodes := _name_lacking(findings, "in-subnet"):
        return (
            f"{address} isn't a host's address in a subnet of {nodes}. Choose another address, or "
            "allow host-network only on the nodes of its subnet."
        )
    if is_new and any({"has-address", "arp-answers"} & set(seen) for seen in findings.values()):
        return f"A machine already answers at {address}. Choose a free address."
    if nodes := _name_lacking(findings, "port-answers"):
        return (
            f"Port {values.get('CHECK_PORT', 80)} doesn't answer HTTP on {nodes}. Run `swarmctl "
            "addon enable https` first, or name another published port with CHECK_PORT=PORT."
        )
    return ""


def judge_address(findings: Findings, address: str) -> str:
    """Return "" if one node has the address and all reach it, or else what is wrong."""
    holders = sorted(name for name, seen in findings.items() if "has-address" in seen)
    if len(holders) > 1:
        return (
            f"{address} is on {name_all('node', holders)}, which don't hear each other. Let VRRP "
            "(IP protocol 112) through your firewalls, or use a load balancer in a cloud."
        )
    if not holders:
        return (
            f"No node has taken {address}. If another device uses VRRP in this network, choose "
            "another ROUTER_ID."
        )
    if nodes := _name_lacking(findings, "address-answers"):
        return (
            f"Node {holders[0]} has {address}, but it can't be reached from {nodes}. Let your "
            "network accept this address from all nodes, or use a load balancer in a cloud."
        )
    return ""


def _name_lacking(findings: Findings, word: str) -> str:
    names = sorted(name for name, seen in findings.items() if word not in seen)
    return name_all("node", names) if names else ""


def _list_candidates(client: Client) -> list[api.Node]:
    return [
        node
        for node in (view.node for view in client.nodes.list())
        if "host-network" in node.description.engine.allowed
        and node.status.state == api.NODE_STATE_READY
        and node.spec.availability == api.NODE_AVAILABILITY_ACTIVE
    ]


def _probe(client: Client, stack: Stack, delay_s: int) -> Findings:
    """Run the probe on all nodes that may hold the address, at the same time."""
    spec = api.ServiceSpec(task=stack.services[0].task, remove_after_ns=NS_PER_HOUR)
    spec.replicated.replicas = 1
    spec.task.restart.condition = api.RESTART_CONDITION_NONE
    spec.task.container.ClearField("health_check")
    spec.task.container.args[:] = ["probe", str(delay_s)]
    view_by_node: dict[str, api.ServiceView] = {}
    with ExitStack() as cleanup:
        for node in _list_candidates(client):
            spec.annotations.name = f"{stack.name}-probe-{secrets.token_hex(4)}"
            spec.task.placement.constraints[:] = [f"node.id=={node.id}"]
            view = client.services.create(spec).service
            cleanup.callback(remove_if_exists, client, view.service.id)
            name = node.description.hostname
            view_by_node[node.id if name in view_by_node else name] = view
        return {node: _read_words(client, node, view) for node, view in view_by_node.items()}


def _read_words(client: Client, node: str, view: api.ServiceView) -> list[str]:
    problem = f"It didn't end within {_PROBE_TIMEOUT_S} s."
    for runs in watch_briefly(client, Container.of_service(view, ()), _PROBE_TIMEOUT_S):
        if task := next(filter(is_terminal, runs.tasks.values()), None):
            lines, warnings = read_tail(client, task.id, 20)
            if task.status.state == api.TASK_STATE_COMPLETE and not warnings:
                return lines
            problem = " ".join([task.status.err, *warnings, *lines])
            break
        if runs.service.pending.message:
            problem = runs.service.pending.message
    raise SwarmError(f"The check of the address failed on node {node}. {problem}")
