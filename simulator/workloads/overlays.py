"""Overlay networks for the simulated workload. All clients compete for the same few names."""

from __future__ import annotations

import random
from collections.abc import Sequence

from simulator.world import control
from swarm import api
from swarm.manager.core.controlapi.networks import networks
from swarm.manager.core.store import View
from swarm.model.services.modes import is_job

# This network has so few addresses that they are soon reused and sometimes run out.
_SMALL = "small"
# The candidate subnets for each network name. An empty string lets the cluster choose. The networks
# "back" and "small" can overlap on purpose, and "front" can overlap with the machines' route.
_SUBNETS_BY_NAME = {
    "front": ("", "", "", "10.0.7.0/24"),
    "back": ("", "", "10.9.0.0/24"),
    _SMALL: ("10.9.0.0/28",),
}


def list_networks(view: View) -> list[api.Network]:
    """Return the networks that clients have created."""
    return [row for row in view.rows(api.Network) if row.spec.annotations.name in _SUBNETS_BY_NAME]


def draw_request(
    rng: random.Random, existing: Sequence[api.Network], who: str
) -> tuple[str, control.Build, bool]:
    """Pick a network name, and build a request to remove it if it exists or else create it.

    Return the request's description, its transaction builder, and whether it is a removal.
    """
    name = rng.choice(list(_SUBNETS_BY_NAME))
    if row := next((row for row in existing if row.spec.annotations.name == name), None):
        return f"removes {name}", lambda view, _ids, _ns: networks.remove(view, row.id, who), True
    spec = api.NetworkSpec(
        annotations=api.Annotations(name=name),
        subnet=rng.choice(_SUBNETS_BY_NAME[name]),
        internal=rng.random() < 0.25,
    )
    return f"creates {name}", lambda view, ids, _ns: networks.create(view, spec, ids, who), False


def draw_connection(rng: random.Random, service_id: str, who: str) -> control.Build:
    """Return the request of `network connect`, or of `disconnect` if the service is connected."""
    name = rng.choice([name for name in _SUBNETS_BY_NAME if name != _SMALL])

    def build(view: View, _ids: object, _now_ns: int) -> api.Transaction:
        joined = [
            one.network_name for one in (view.service(service_id) or api.Service()).connections
        ]
        request = api.ConnectNetworkRequest(service_id=service_id, disconnect=name in joined)
        request.network.network_id = name
        return networks.connect(view, request, who)

    return build


def draw_references(
    rng: random.Random, existing: Sequence[api.Network], spec: api.ServiceSpec
) -> None:
    """Attach a service to random networks, usually with virtual IPs."""
    del spec.task.networks[:]
    for row in existing:
        if rng.random() < 0.55:
            spec.task.networks.add(network_id=row.spec.annotations.name)
    if not is_job(spec):
        is_dnsrr = not spec.endpoint.ports and rng.random() < 0.2
        spec.endpoint.mode = api.ENDPOINT_MODE_DNSRR if is_dnsrr else api.ENDPOINT_MODE_VIP


def leave_small_network(spec: api.ServiceSpec) -> None:
    """Detach a service from the "small" network, which may have too few IPs for its tasks."""
    for reference in list(spec.task.networks):
        if reference.network_name == _SMALL:
            spec.task.networks.remove(reference)
