"""Randomizes the host access that services request and nodes allow, such as privileged mode.

It also generates ports that are published on a specific host IP address.
"""

from __future__ import annotations

import random
from typing import TYPE_CHECKING

from swarm import api
from swarm.model.host_access import KINDS
from swarm.model.networks import LOCALHOST
from swarm.simulation.world import control

if TYPE_CHECKING:
    from swarm.simulation.world.cluster import Cluster

# Every simulated machine has these addresses.
ADDRESSES = ("192.0.2.1", "192.0.2.2")
# Use few port numbers, so that services compete for them.
PORTS = (8080, 8080, 8081)


def draw_needs(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Make the spec request random host access, and sometimes publish a port on a random IP."""
    container = spec.task.container
    clear_needs(container)
    container.privileged, container.host_pid = rng.random() < 0.4, rng.random() < 0.2
    if rng.random() < 0.3:
        container.devices.add(source="/dev/fuse")
    if spec.HasField("endpoint") or rng.random() < 0.5:
        del spec.endpoint.ports[:]
        spec.endpoint.ports.add(
            target_port=80,
            published_port=rng.choice(PORTS),
            host_ip=rng.choice((*ADDRESSES, *ADDRESSES, LOCALHOST, "")),
        )


def clear_needs(container: api.ContainerSpec) -> None:
    for name in ("privileged", "host_pid", "devices"):
        container.ClearField(name)


def change_allowed(cluster: Cluster, rng: random.Random) -> control.Steps:
    """Change a node's `--allow` setting, by a reload or by a restart of its agent."""
    machine = rng.choice(list(cluster.machines.values()))
    machine.allowed = tuple(kind for kind in KINDS if rng.random() < 0.5)
    cluster.note(machine.name, "allows", *machine.allowed)
    if rng.random() < 0.5:
        machine.reload_settings()
    else:
        machine.agent.crash()
        yield rng.uniform(0.05, 1.0)
        machine.start_agent()
    return True
