"""The labels and names that group services into a stack."""

from __future__ import annotations

from collections.abc import Mapping

STACK_LABEL = "com.docker.stack.namespace"
# This label keeps the image name from the Compose file, since the spec may pin a digest.
IMAGE_LABEL = "com.docker.stack.image"
# A stack's secret or config gets a new name when it changes. This label holds the original name.
VERSION_OF_LABEL = "swarm.version-of"
# Docker marks volumes that were created without a name with this label.
ANONYMOUS_LABEL = "com.docker.volume.anonymous"
# This label marks the services that `swarmctl run` created.
RUN_LABEL = "swarm.run"
# A service of a stack joins the network with this short name unless it lists other networks.
DEFAULT_NETWORK = "default"


def stack_of(labels: Mapping[str, str]) -> str:
    """Return the name of the stack that these labels belong to, or "" if there is none."""
    return labels.get(STACK_LABEL, "")


def short_name(stack: str, service_name: str) -> str:
    """Strip the stack prefix from a service name, so that "shop_web" becomes "web"."""
    return service_name.removeprefix(f"{stack}_")
