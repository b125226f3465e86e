"""How services are reached, as users ask for it: by published ports and by names in a stack."""

from __future__ import annotations

import random

from swarm import api
from swarm.model.stacks import STACK_LABEL

# The probability that another process takes a task's port while the agent restarts.
PORT_TAKEN = 0.3


def draw_endpoint(rng: random.Random, spec: api.ServiceSpec) -> None:
    """Randomly change the service's published port and whether it belongs to a stack."""
    if rng.random() < 0.3:
        del spec.endpoint.ports[:]
        if rng.random() < 0.6:
            spec.endpoint.ports.append(api.PortConfig(target_port=rng.choice((80, 81))))
    if rng.random() < 0.2:
        spec.annotations.labels.pop(STACK_LABEL, None)
        if rng.random() < 0.7:
            spec.annotations.labels[STACK_LABEL] = "shop"
