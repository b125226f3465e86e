"""The description of this machine that is sent when it joins a cluster."""

import logging
import os
import platform

from swarm import api
from swarm.model.generic_resources import parse_generic_resources
from swarm.model.limits import FROM_NODE
from swarm.model.message_limits import clamp_message
from swarm.node.config import NodeConfig

log = logging.getLogger(__name__)


def describe_node(config: NodeConfig) -> api.NodeDescription:
    description = api.NodeDescription(
        hostname=config.hostname,
        platform=api.Platform(architecture=platform.machine(), os=platform.system().lower()),
        resources=api.Resources(
            nano_cpus=int((config.cpus or os.cpu_count() or 1) * 1e9),
            memory_bytes=config.memory_bytes or _memory_bytes(),
            generic=parse_generic_resources(config.node_generic_resource),
        ),
        engine=api.EngineDescription(labels=config.labels),
    )
    if excess := clamp_message(description, FROM_NODE):
        log.warning("Managers don't accept all that this node reports about itself: %s", excess)
    return description


def _memory_bytes() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
