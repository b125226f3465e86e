"""What a deployment means for the certificates of its domains."""

from collections.abc import Collection, Iterable, Iterator

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_certificate, by_retriable_domain
from swarm.manager.core.store.objects import replacement_of
from swarm.model.docker import certificate_configs
from swarm.model.messages import copy_with
from swarm.model.networks.dns_providers import has_dns_failover
from swarm.model.networks.proxy import CERTIFICATE_SERVICE, list_hosts
from swarm.model.time.durations import NS_PER_MS

_WILDCARD_SECRETS = ("DNS_CREDENTIALS", "CERTIFICATE")


def request_retries(view: View, specs: Iterable[api.ServiceSpec]) -> api.Transaction:
    """Build a transaction that asks for another attempt for the specs' failed certificates.

    The certificate service decides when the authority's limits allow it.
    """
    transaction = api.Transaction(who="manager")
    if not view.find(api.Config, by_retriable_domain, ""):
        return transaction
    for domain in sorted({domain for spec in specs for domain in list_hosts(spec)}):
        for config in map(copy_with, view.find(api.Config, by_retriable_domain, domain)):
            config.spec.annotations.labels[certificate_configs.RETRY_LABEL] = "requested"
            transaction.changes.append(replacement_of(config))
    return transaction


def warn_of_wildcards(view: View, spec: api.ServiceSpec) -> Iterator[str]:
    if (service := view.service_by_name(CERTIFICATE_SERVICE)) is None:
        return
    secrets = view.current_spec(service.id).task.container.secrets
    wildcards = [host for host in list_hosts(spec) if host.startswith("*.")]
    if wildcards and not any(one.file.name.startswith(_WILDCARD_SECRETS) for one in secrets):
        yield (
            f"{wildcards[0]} gets no certificate without your DNS provider. "
            "As an admin, run `swarmctl addon enable https DNS_PROVIDER=NAME DNS_CREDENTIALS=FILE`."
        )


def list_uncertified(view: View, domains: Collection[str], now_ns: int) -> list[str]:
    """Return the domains for which the certificate service reports no valid certificate."""
    owned = (row.spec.annotations for row in view.find(api.Config, by_certificate, True))
    reports = filter(None, map(certificate_configs.describe_certificate, owned))
    expired = (one["domain"] for one in reports if one["validUntil"] * NS_PER_MS <= now_ns)
    return sorted(domain for domain in expired if domain in domains)


def withdraws_addresses(view: View) -> bool:
    """Return True if the certificate service is set to take dead nodes' addresses out of DNS."""
    service = view.service_by_name(CERTIFICATE_SERVICE)
    env = view.current_spec(service.id).task.container.env if service else ()
    entries = (entry.partition("=") for entry in env)
    return has_dns_failover({key: value for key, _, value in entries})
