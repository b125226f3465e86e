"""Decide which services of a file were written for a cluster, and so follow Swarm's rules.

The other services follow Docker Compose. See docs/design/deployments.md.
"""

from swarm.compose.tree import Mapping, as_listing

DOMAINS_KEY = "x-domains"


def has_swarm_rules(service: Mapping) -> bool:
    """Return True if the service has a domain, or a setting under `deploy` that is for a cluster.

    Files for one machine set limits and GPUs under `deploy` too, so `resources` doesn't count.
    """
    deploy = service.get("deploy")
    has_settings = isinstance(deploy, Mapping) and deploy.entries.keys() - {"resources"}
    return bool(has_settings or as_listing(service.get(DOMAINS_KEY), DOMAINS_KEY).items)
