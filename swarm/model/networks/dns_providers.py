"""The DNS providers at which the add-on https may withdraw a dead node's address."""

from collections.abc import Mapping

# Only these have passed our tests. swarm/gateways/certificates/addresses.py has the same list.
FAILOVER_PROVIDERS = (
    "cloudflare", "digitalocean", "hetzner", "ovh", "powerdns", "rfc2136", "route53", "vultr",
)  # fmt: skip


def has_dns_failover(values: Mapping[str, str]) -> bool:
    """Return True if the add-on withdraws addresses with these settings."""
    return values.get("DNS_FAILOVER") == "true" and values.get("DNS_PROVIDER") in FAILOVER_PROVIDERS
