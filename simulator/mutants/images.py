"""Planted bugs in the replicas of images."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from simulator.patching import Real, mutant
from swarm import api
from swarm.manager.core.orchestrator.images import pulled_images


@mutant(pulled_images._choose_on_platform)
def image_on_one_node(real: Real, *args: object) -> list[api.Node]:
    return real(*args)[:1]
