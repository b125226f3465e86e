"""Combine the agents' connectivity reports into the output of `network doctor`.

One broken node makes all its peers report failures too. A failed connection is therefore attributed
to whichever of its two nodes has more failures, or to both in a tie.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from functools import cache

from swarm import api
from swarm.manager.core.store.objects import is_down
from swarm.model.networks.networks import describe_overlaps, has_networks
from swarm.model.text import join_names

_OVERLAPS_SHOWN = 5

Reports = Mapping[str, api.ExamineNetworkResponse]


def list_faults(
    nodes: Sequence[api.Node], reports: Reports, focus: Set[str]
) -> list[api.NetworkFault]:
    """Return the network faults that affect the nodes in `focus`, sorted by hostname.

    `reports` holds the agents' responses, keyed by node id.
    """
    hostnames = {node.id: node.description.hostname or node.id for node in nodes}
    faults = [
        _build_fault(hostnames[node.id], fault.problem, fault.command)
        for node in nodes
        if node.id in focus
        for fault in (reports[node.id].faults if node.id in reports else [_explain_silence(node)])
    ]
    faults += _find_mixed_families([node for node in nodes if node.id in reports])
    for symptom in api.PathSymptom.values():
        for node_id, peer_ids, fault in _blame_nodes(reports, symptom):
            if node_id in focus or peer_ids & focus:
                peers = join_names(sorted(hostnames[key] for key in peer_ids))
                problem = f"Tests with {peers} failed. {fault.problem}"
                faults.append(_build_fault(hostnames[node_id], problem, fault.command))
    return sorted(faults, key=lambda fault: fault.hostname)


def list_conflicts(
    nodes: Iterable[api.Node], networks: Sequence[api.Network], name_by_service: Mapping[str, str]
) -> list[api.NetworkFault]:
    """Return the nodes' routes that networks hide, and the ports that these services don't get."""
    faults: list[api.NetworkFault] = []
    overlaps = cache(lambda *routes: list(describe_overlaps(networks, routes))[:_OVERLAPS_SHOWN])
    for node in nodes:
        description = node.description
        ports = (
            f"The node {fault.message}. Service {name} can't be reached there. Fix that, "
            "or publish another port."
            for fault in description.port_faults
            if (name := name_by_service.get(fault.service_id)) and not is_down(node)
        )
        problems = (*overlaps(*description.routes), *ports)
        faults += (_build_fault(description.hostname or node.id, each, "") for each in problems)
    return faults


def _explain_silence(node: api.Node) -> api.NetworkFault:
    path = node.description.data_path
    if node.status.state == api.NODE_STATE_RESTARTING:
        return api.NetworkFault(problem="The node is restarting. Try again in a moment.")
    if node.status.state != api.NODE_STATE_READY:
        command = "systemctl start swarmd; swarmctl info"
        return api.NetworkFault(problem="The node is down.", command=command)
    if path.fallback == api.NETWORK_FALLBACK_ENGINE_NETWORKS:
        return api.NetworkFault(problem="The node uses Docker's own networks, which aren't tested.")
    if not has_networks(path):
        reason = path.lacks.rstrip(".") or "its version of swarmd is too old"
        return api.NetworkFault(problem=f"The node can't have networks: {reason}.")
    return api.NetworkFault(
        problem="The node wasn't examined, because its agent didn't answer in time at the TCP "
        f"address {node.description.images.address}."
    )


def _find_mixed_families(nodes: Sequence[api.Node]) -> Iterator[api.NetworkFault]:
    """Yield a fault for each node that uses IPv6 while most nodes use IPv4, or the reverse."""
    ipv6 = [node for node in nodes if ":" in node.description.data_path.address]
    ipv4 = [node for node in nodes if ":" not in node.description.data_path.address]
    minority, family = (ipv6, "IPv4") if len(ipv6) <= len(ipv4) else (ipv4, "IPv6")
    for node in minority:
        problem = (
            f"Other nodes use {family} for overlay traffic, so this node can't reach them. "
            f"Give it an {family} address with --data-path-addr."
        )
        yield _build_fault(node.description.hostname, problem, "")


def _blame_nodes(
    reports: Reports, symptom: api.PathSymptom.ValueType
) -> Iterator[tuple[str, set[str], api.NetworkFault]]:
    """Yield (node id, affected peers, fault) for each node that is likely causing the symptom."""
    failures = {
        node_id: failure
        for node_id, report in reports.items()
        for failure in report.failures
        if failure.symptom == symptom
    }
    peers = {key: reports.keys() & failure.node_ids for key, failure in failures.items()}
    suspicion = {key: (len(peers[key]), bool(failures[key].fault.command)) for key in peers}
    for node_id, peer_ids in peers.items():
        if any(suspicion.get(peer, (0, False)) <= suspicion[node_id] for peer in peer_ids):
            yield node_id, peer_ids, failures[node_id].fault


def _build_fault(hostname: str, problem: str, command: str) -> api.NetworkFault:
    """Build a NetworkFault, stripping control characters so that a node can't spoof output."""
    hostname, problem, command = (
        "".join(filter(str.isprintable, text)) for text in (hostname, problem, command)
    )
    return api.NetworkFault(hostname=hostname, problem=problem, command=command)
