"""The labels and DNS names that group services into a stack."""

from __future__ import annotations

from collections.abc import Mapping

STACK_LABEL = "com.docker.stack.namespace"
# This label keeps the image name from the Compose file, since the spec may pin a digest.
IMAGE_LABEL = "com.docker.stack.image"
# A later version of a stack's secret or config carries its original name in this label.
VERSION_OF_LABEL = "swarm.version-of"
# Docker marks volumes that were created without a name with this label.
ANONYMOUS_LABEL = "com.docker.volume.anonymous"
# The agent answers DNS queries from a stack's containers at NAMES_SERVER. The range is reserved for
# network benchmarks (RFC 2544), so it is unlikely to be in use.
NAMES_NETWORK = "198.18.0.0/15"
NAMES_SERVER = "198.18.0.1"
NAMES_DOMAIN = "stack.swarm"
# This label marks the services that `swarmctl run` created.
RUN_LABEL = "swarm.run"


def stack_of(labels: Mapping[str, str]) -> str:
    """Return the name of the stack that these labels belong to, or "" if there is none."""
    return labels.get(STACK_LABEL, "")


def short_name(stack: str, service_name: str) -> str:
    """Strip the stack prefix from a service name, so that "shop_web" becomes "web"."""
    return service_name.removeprefix(f"{stack}_")


def search_domain(stack: str) -> str:
    """Return the DNS domain in which the stack's short service names resolve."""
    return f"{stack.lower()}.{NAMES_DOMAIN}"
