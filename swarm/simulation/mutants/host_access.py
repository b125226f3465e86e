"""Planted bugs in host access checks and in ports that are published on a specific IP."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

import dataclasses
from typing import Any

from swarm import api
from swarm.manager.core.orchestrator import node_rules
from swarm.manager.core.scheduler.demand import Demand, demand_of
from swarm.manager.core.store import ports
from swarm.model.messages import copy_with
from swarm.simulation.patching import Real, mutant, stub
from swarm.worker.core.network.plan import Plan
from swarm.worker.core.network.topology import Topology
from swarm.worker.core.run import why_forbidden


@mutant(demand_of)
def host_access_ignored(real: Real, spec: api.ServiceSpec | None) -> Demand:
    """Plant a bug that places tasks on nodes that don't allow their host access."""
    return dataclasses.replace(real(spec), host_access=())


@mutant(node_rules.keeps_tasks)
def revoked_access_stays(real: Real, node: api.Node | None, demand: Demand) -> bool:
    """Plant a bug that leaves tasks on a node that no longer allows their host access."""
    return real(node, dataclasses.replace(demand, host_access=()))


@mutant(Topology._plan_port)
def port_on_every_address(real: Real, self: Topology, port: api.PortConfig, targets: Any) -> Any:
    """Plant a bug that ignores a published port's host IP and opens it on all addresses."""
    return real(self, copy_with(port, host_ip=""), targets)


# This planted bug makes the agent start tasks without checking that their host access is allowed.
stub("agent-trusts-manager", why_forbidden, returns="")

# This planted bug lets two services publish the same port on the same address.
stub("port-address-given-twice", ports._rivals_of, returns=())

# This planted bug sends traffic to the wrong service's tasks if two services publish the same port
# number on different IP addresses.
stub("shared-port-mixed", Plan._index_ports, returns=None)
