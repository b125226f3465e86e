"""The labels and DNS names that group services into a stack."""

from __future__ import annotations

from collections.abc import Mapping

STACK_LABEL = "com.docker.stack.namespace"
# This label keeps the image name from the Compose file, since the spec may pin a digest.
IMAGE_LABEL = "com.docker.stack.image"
# A stack's secret or config gets a new name when it changes. This label holds the original name.
VERSION_OF_LABEL = "swarm.version-of"
# Docker marks volumes that were created without a name with this label.
ANONYMOUS_LABEL = "com.docker.volume.anonymous"
# Service names resolve to virtual addresses in this range, which also contains the DNS server. The
# range is reserved for benchmarks (RFC 2544), so it is unlikely to be in use.
NAMES_NETWORK = "198.18.0.0/15"
NAMES_SERVER = "198.18.0.1"
NAMES_DOMAIN = "stack.swarm"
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


def search_domain(stack: str) -> str:
    """Return the DNS domain in which the stack's short service names resolve."""
    return f"{stack.lower()}.{NAMES_DOMAIN}"
