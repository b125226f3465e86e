"""The labels and names that group services into a stack."""

from __future__ import annotations

import re
from collections.abc import Mapping

STACK_LABEL = "com.docker.stack.namespace"
STACK_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")
# Scripts send an empty name if a variable is unset. It must not match the objects without a stack.
EMPTY_STACK_NAME = "The stack name is empty. Give a name from `swarmctl stack ls`."
# This label records the image name as written in the Compose file, before digest pinning.
IMAGE_LABEL = "com.docker.stack.image"
# A stack's secret or config gets a new name when it changes. This label holds the original name.
VERSION_OF_LABEL = "swarm.version-of"
# Docker puts this label on anonymous volumes.
ANONYMOUS_LABEL = "com.docker.volume.anonymous"
# This label marks the services that `swarmctl run` created.
RUN_LABEL = "swarm.run"
# This label marks the services that `swarmctl compose` created.
COMPOSE_LABEL = "swarm.compose"
# This label holds the `container_name` of a service in a Compose file.
CONTAINER_NAME_LABEL = "swarm.container-name"
# On a one-off container from `compose run`, this label names the service that it is based on.
ONE_OFF_OF_LABEL = "swarm.one-off-of"
_INTERNAL_LABEL_PREFIXES = ("com.docker.stack.", "com.docker.compose.", RUN_LABEL, COMPOSE_LABEL)
# The network that a stack's services join if they don't list any networks.
DEFAULT_NETWORK = "default"


def stack_of(labels: Mapping[str, str]) -> str:
    """Return the stack name from an object's labels, or "" if it isn't part of a stack."""
    return labels.get(STACK_LABEL, "")


def is_internal_label(key: str) -> bool:
    """Return True for a label that a deployment adds by itself."""
    return key.startswith(_INTERNAL_LABEL_PREFIXES)


def short_name(stack: str, service_name: str) -> str:
    """Strip the stack prefix from a service name, so that "shop_web" becomes "web"."""
    return service_name.removeprefix(f"{stack}_")
