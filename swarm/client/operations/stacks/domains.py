"""Check that the cluster can serve domains, and wait for their certificates."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from contextlib import closing
from datetime import UTC, datetime

from swarm import api
from swarm.client import Client, SwarmError
from swarm.client.operations.runs import limit_time
from swarm.model.docker.certificate_configs import (
    RETRY_LABEL,
    describe_certificate,
    is_of_certificates,
)
from swarm.model.networks.proxy import CERTIFICATE_SERVICE, NEEDS_ADDON, PROXY_NETWORK
from swarm.model.text import blank_unprintable, join_names
from swarm.model.time.durations import NS_PER_SECOND

# A wait ends after this time without a new certificate. A domain gets three attempts in it.
_CERTIFICATE_TIMEOUT_S = 120.0
# The certificate service reuses its list for two seconds, and Traefik asks for it every second.
_TRAEFIK_DELAY_S = 3.5


class _Deadline:
    """The end of a wait for certificates. It moves while they keep arriving."""

    def __init__(self, domains: Collection[str], timeout_s: float) -> None:
        self._domains = set(domains)
        # Certificates are ordered one by one, so these domains may wait behind other stacks'.
        self._queued = set(domains)
        self._certified: set[str] = set()
        self._moved_at = time.monotonic()
        self._latest = self._moved_at + timeout_s

    def record_certificate(self, domain: str) -> None:
        if domain not in self._certified and (domain in self._domains or self._queued):
            self._moved_at = time.monotonic()
        self._certified.add(domain)
        self._queued.discard(domain)

    def record_failure(self, domain: str) -> None:
        self._queued.discard(domain)

    def left_s(self) -> float:
        return min(self._moved_at + _CERTIFICATE_TIMEOUT_S, self._latest) - time.monotonic()


def require_https(client: Client, subject: str, created: Iterable[api.NetworkSpec] = ()) -> None:
    """Raise SwarmError unless the proxy's network exists, or is in `created`."""
    specs = (*created, *(network.spec for network in client.networks.list()))
    if all(spec.annotations.name != PROXY_NETWORK for spec in specs):
        raise SwarmError(f"{subject} {NEEDS_ADDON}")


def wait_for_certificates(
    client: Client,
    domains: Collection[str],
    timeout_s: float | None = None,
    on_wait: Callable[[str], object] = lambda _: None,
) -> Iterator[tuple[str, datetime]]:
    """Yield each domain with the end of its certificate, as soon as it has a valid one.

    `on_wait` gets a line if a certificate is missing at first. Raise SwarmError with the
    authority's last errors after two minutes without progress, or after `timeout_s`. Raise it
    immediately if a domain can't get a certificate with the add-on's settings.
    """
    if not domains:
        return
    remark_by_missing = dict.fromkeys(domains, "The certificate service has reported nothing.")
    newest_s, deadline = 0.0, _Deadline(domains, timeout_s or math.inf)

    def announce() -> None:
        on_wait(f"Waiting for the certificate of {join_names([*remark_by_missing])}")

    with closing(_watch_certificate_configs(client, deadline.left_s, announce)) as configs:
        for config in configs:
            if (status := describe_certificate(config.spec.annotations)) is None:
                continue
            domain, until_s = status["domain"], status["validUntil"] / 1000
            is_valid = until_s > time.time()
            if is_valid:
                deadline.record_certificate(domain)
            if domain not in remark_by_missing:
                continue
            if not is_valid:
                if status["remark"] and status["state"] != "ordering":
                    deadline.record_failure(domain)
                remark_by_missing[domain] = status["remark"] or "The last one has expired."
                if config.spec.annotations.labels.get(RETRY_LABEL) == "never":
                    remark_by_missing = {domain: status["remark"]}
                    break
                continue
            del remark_by_missing[domain]
            newest_s = max(newest_s, config.meta.updated_at_ns / NS_PER_SECOND)
            yield domain, datetime.fromtimestamp(until_s, UTC)
            if not remark_by_missing:
                break
    if remark_by_missing:
        lines = [
            f"https://{domain} has no certificate. {blank_unprintable(remark)}"
            for domain, remark in remark_by_missing.items()
        ]
        advice = (
            "Nothing was rolled back. Deploy again when you have fixed the cause. An admin finds "
            f"more in `swarmctl service logs {CERTIFICATE_SERVICE}`."
        )
        raise SwarmError("\n".join([*lines, advice]))
    # The caller's next step may be a request to the site.
    age_s = max(time.time() - newest_s, 0)
    time.sleep(max(_TRAEFIK_DELAY_S - age_s, 0))


def _watch_certificate_configs(
    client: Client, left_s: Callable[[], float], on_current: Callable[[], object]
) -> Generator[api.Config]:
    """Yield the certificate service's configs, now and on each change. All roles see the labels.

    Call `on_current` once, after those that exist now. End when no time is left.
    """
    # The watch needs a connection of its own, and most deployments already have their certificates.
    listed = client.configs.list_certificates()
    yield from (config for config in listed if is_of_certificates(config.spec.annotations))
    on_current()
    request = api.WatchRequest(tables=[api.TABLE_CONFIG])
    while (timeout_s := left_s()) > 0:
        with limit_time(client, timeout_s) as watching:
            for answer in watching.cluster.watch(request):
                configs = (event.object.config for event in answer.events if not event.deleted)
                yield from (one for one in configs if is_of_certificates(one.spec.annotations))
