"""This machine's platform and resources, as a node reports them to the managers."""

import os
import platform
from collections.abc import Iterable

from swarm import api
from swarm.model.quantities import NANO_CPUS


def describe_platform() -> api.Platform:
    return api.Platform(architecture=platform.machine(), os=platform.system().lower())


def describe_resources(
    cpus: float, memory_bytes: int, generic: Iterable[api.GenericResource]
) -> api.Resources:
    """Return the resources that the node offers. An amount of 0 means all that the machine has."""
    return api.Resources(
        nano_cpus=round((cpus or os.cpu_count() or 1) * NANO_CPUS),
        memory_bytes=memory_bytes or os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        generic=generic,
    )
