"""The refusal of a stack whose external network doesn't exist."""

from swarm.model.networks.proxy import ADDON_NETWORKS
from swarm.model.quoting import quote_operand


def describe_missing_network(name: str) -> str:
    remedy = f"Create it with `swarmctl network create --attachable {quote_operand(name)}`"
    if name in ADDON_NETWORKS:
        remedy = "Get it with `swarmctl addon enable https`, as an admin"
    return (
        f"The external network {name} doesn't exist. {remedy}. To give the stack a network of its "
        "own, remove `external` from the Compose file."
    )
