"""Decide which certificate to order next, what users see, and what to remove.

Times are seconds since 1970. The waits are chosen for Let's Encrypt's rate limits.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from swarm.gateways.certificates.served import Certificate, Served, age_of, is_wildcard, to_wildcard

# Let's Encrypt allows five failed validations for a domain, and one more every 12 minutes.
FAILURES_MAX = 5
FAILURE_REFILL_S = 720.0
# A domain waits 10 s, 40 s, 3 min, 11 min, 43 min and so on. That leaves a failure to spare for a
# user who asks for an attempt.
RETRY_FIRST_S = 10.0
RETRY_FACTOR = 4
RETRY_MAX_S = 24 * 3600.0
# While the authority is unavailable, all domains pause. The pause doubles with each failed domain.
PAUSE_FIRST_S = 5.0
PAUSE_MAX_S = 600.0
# An open order is given up after this many attempts, in case the authority has lost it.
OPEN_ORDER_ATTEMPTS_MAX = 5
# The failures of an unused domain are kept this long, so that a new deployment doesn't reset them.
UNUSED_KEPT_S = 3600.0
# A name server's address stands for many machines, and the others may need a little longer.
PROPAGATION_MIN_S = 10.0
# This wait replaces the check if a firewall keeps us from asking the name servers.
PROPAGATION_UNCHECKED_S = 60.0
# The slowest providers publish their zones every ten minutes.
PROPAGATION_MAX_S = 900.0
# This leaves room for the reasons of both kinds of challenges.
ERROR_LENGTH_MAX = 800
# Each certificate and each domain's progress is a config. docker-certificates.sock allows 1,000.
# Above this number, unused certificates are removed early, so that renewals can still be stored.
CROWDED_CONFIGS = 950

NO_PROVIDER = (
    "A wildcard needs your DNS provider, or a certificate of your own. As an admin, run `swarmctl "
    "addon enable https` with DNS_PROVIDER=NAME DNS_CREDENTIALS=FILE, or with CERTIFICATE=FILE."
)


class OrderError(Exception):
    """The authority has rejected an order. The next attempt needs a new one."""


class Scope(Enum):
    """The orders that have to wait, according to the authority."""

    UNKNOWN = auto()
    DOMAIN = auto()
    # Renewals are exempt. The error's `zone` can narrow this to one registered domain.
    NEW_DOMAINS = auto()
    ALL = auto()


class AuthorityUnavailableError(OrderError):
    """The authority is down, slow or limiting requests. The order can be continued later."""

    def __init__(
        self, message: str, retry_after_s: float = 0.0, scope: Scope = Scope.UNKNOWN, zone: str = ""
    ) -> None:
        super().__init__(message)
        self.retry_after_s = min(retry_after_s, RETRY_MAX_S)
        self.zone = zone
        # A long wait comes from a limit, and we don't guess which other domains share it.
        is_limit = scope is Scope.UNKNOWN and retry_after_s > PAUSE_MAX_S
        self.scope = Scope.DOMAIN if is_limit else scope


class DnsError(OrderError):
    """The TXT record for a challenge can't be published."""


@dataclass(frozen=True)
class Order:
    """An order that the authority has accepted. Any replica can finish it."""

    url: str
    key: str = field(repr=False)
    # The content of the TXT record. It is empty if the domain is validated by HTTP.
    txt_value: str = ""
    # The reason why the domain is validated by HTTP, although the user has a DNS provider.
    dns_error: str = ""


@dataclass(frozen=True)
class Record:
    """A TXT record. It is stored before it is added, so that any replica can remove it."""

    zone: str
    name: str
    value: str
    added_at: float = 0.0
    is_visible: bool = False

    def has_spread(self, is_visible: bool | None, now: float) -> bool:
        """Return True if the authority should find it. `is_visible` is None if we can't tell."""
        wait_s = PROPAGATION_UNCHECKED_S if is_visible is None else PROPAGATION_MIN_S
        return is_visible is not False and now >= self.added_at + wait_s


@dataclass(frozen=True)
class Limit:
    """The authority refuses new domains in `zone` until this time. "" stands for all zones."""

    zone: str
    until: float

    def covers(self, domain: str) -> bool:
        return not self.zone or f".{domain}".endswith(f".{self.zone}")

    def describe(self) -> str:
        if not self.zone:
            return "The authority limits this cluster's new orders, so this one waits for its turn."
        return (
            f"The authority limits new certificates for {self.zone}, so this one waits for its "
            "turn. That can take days. A wildcard needs only one certificate for many names."
        )


@dataclass(frozen=True)
class Progress:
    """The stored state of the attempts to get a domain's next certificate from one authority."""

    domain: str
    authority: str
    # The attempts since the last success, including one that is running.
    attempts: int = 0
    retry_at: float = 0.0
    # The earliest time for an attempt that a user asks for. It is 0 unless the last one has failed.
    allowed_at: float = 0.0
    # At this time, the authority allows FAILURES_MAX failures again.
    refilled_at: float = 0.0
    # True if the managers have asked for another attempt, because of a deployment.
    is_requested: bool = False
    # No domain is ordered before this time. It is 0 unless the authority was unavailable.
    pause_until: float = 0.0
    # The limit that the last attempt has run into, if it applies to other domains too.
    limit: Limit | None = None
    error: str = ""
    order: Order | None = None
    record: Record | None = None
    # These three describe the served certificate. They are stored only to be shown to users.
    valid_until: float = 0.0
    warn_at: float = 0.0
    note: str = ""
    # The version that a write expects to replace. It is 0 if nothing is stored yet.
    version: int = 0

    @property
    def may_hurry(self) -> bool:
        return 0 < self.allowed_at < self.retry_at

    @property
    def awaits_record(self) -> bool:
        """True while the order waits for its TXT record to reach the name servers."""
        is_spreading = self.record and self.record.added_at and not self.record.is_visible
        return bool(self.order and self.order.txt_value and is_spreading)

    def started(self, now: float) -> Progress:
        """Count an attempt before it is made, so that a replica that crashes also has to wait."""
        attempts = self.attempts + 1
        retry_at = now + _retry_wait_s(attempts)
        return replace(self, attempts=attempts, retry_at=retry_at, allowed_at=0.0)

    def hurried(self, now: float) -> Progress:
        """Shorten the wait after a failure, as far as the authority's limits allow."""
        retry_at = min(self.retry_at, max(self.allowed_at, now))
        return replace(self, retry_at=retry_at, allowed_at=0.0, is_requested=False, pause_until=0.0)

    def postponed(self, record: Record, now: float) -> Progress:
        """Interrupt the attempt while its record spreads, so that other domains needn't wait."""
        return replace(
            self,
            attempts=self.attempts - 1,
            retry_at=now + PROPAGATION_MAX_S,
            record=replace(record, added_at=now),
        )

    def with_visible_record(self) -> Progress:
        record = self.record and replace(self.record, is_visible=True)
        return replace(self, retry_at=0.0, record=record)

    def succeeded(self, certificate: Certificate, now: float) -> Progress:
        # Without this wait, a replica whose clock is far ahead would renew in a loop.
        wait_s = min(certificate.lifetime_s / 10, RETRY_MAX_S)
        return replace(
            self.without_attempts(),
            retry_at=now + wait_s,
            valid_until=certificate.not_after,
            warn_at=certificate.warn_at,
        )

    def without_attempts(self) -> Progress:
        kept = Progress(self.domain, self.authority, refilled_at=self.refilled_at)
        return replace(kept, record=self.record, version=self.version)

    def failed(self, error: OrderError, now: float, pause_s: float) -> Progress:
        """Record an error. If it concerns all domains, they pause for at least `pause_s`."""
        least_s, refilled_at, order, pause_until = RETRY_FIRST_S, self.refilled_at, None, 0.0
        limit = None
        if isinstance(error, AuthorityUnavailableError):
            least_s = max(least_s, error.retry_after_s)
            order = self.order if self.attempts < OPEN_ORDER_ATTEMPTS_MAX else None
            if error.scope is Scope.NEW_DOMAINS:
                limit = Limit(error.zone, now + (least_s if error.retry_after_s else PAUSE_MAX_S))
            elif error.scope is not Scope.DOMAIN:
                pause_until = now + max(pause_s, error.retry_after_s)
        elif not isinstance(error, DnsError):
            refilled_at = max(refilled_at, now) + FAILURE_REFILL_S
        allowed_at = max(now + least_s, refilled_at - (FAILURES_MAX - 1) * FAILURE_REFILL_S)
        text = f"{error} {self.order.dns_error if self.order else ''}".strip()
        return replace(
            self,
            retry_at=max(now + _retry_wait_s(self.attempts), allowed_at),
            allowed_at=allowed_at,
            refilled_at=refilled_at,
            pause_until=pause_until,
            limit=limit,
            error="".join(c if c.isprintable() else " " for c in text[:ERROR_LENGTH_MAX]),
            order=order,
        )


class Plan:
    """Decides what to order and what to remove, given the domains and the stored certificates."""

    def __init__(
        self,
        authority: str,
        domains: Collection[str],
        certificates: Collection[Certificate],
        progress_by_domain: Mapping[str, Progress],
        own: Collection[Certificate] = (),
        *,
        has_provider: bool = False,
    ) -> None:
        self._authority = authority
        self._domains = domains
        self._certificates = certificates
        self._progress_by_domain = progress_by_domain
        self._has_provider = has_provider
        self._served = Served(authority, certificates, own)
        current = [each for each in progress_by_domain.values() if each.authority == authority]
        self._paused_until = [each.pause_until for each in current if each.pause_until]
        limits = sorted(filter(None, (each.limit for each in current)), key=lambda one: one.until)
        self._limits = {limit.zone: limit for limit in limits}.values()

    @property
    def is_crowded(self) -> bool:
        """True if so many configs are stored that old ones must go before a new order."""
        return len(self._certificates) + len(self._progress_by_domain) > CROWDED_CONFIGS

    def next_update(self, now: float) -> Progress | None:
        """Return a progress to store, because a user has asked for an attempt or must see news."""
        for domain in sorted({*self._domains, *self._served.own_names, *self._progress_by_domain}):
            stored = self._progress_by_domain.get(domain) or Progress(domain, self._authority)
            if stored.is_requested:
                return stored.hurried(now)
            if (updated := self._describe_served(stored)) != stored:
                return updated
        return None

    def next_cleanup(self) -> Progress | None:
        """Return a progress whose TXT record is no longer needed, without its order."""
        for domain, progress in self._progress_by_domain.items():
            is_open = progress.order and progress.authority == self._authority
            if self._has_provider and progress.record and not (is_open and domain in self._domains):
                return progress.without_attempts() if progress.order else progress
        return None

    def next_attempt(self, now: float) -> Progress | None:
        """Return the progress of the domain to work on now, or None if all have to wait."""
        if now < max(self._paused_until, default=0.0):
            return None
        due = (each for each in map(self._progress_of, self._domains) if self._is_due(each, now))
        return min(due, key=self._priority, default=None)

    def pause_s(self) -> float:
        """Return how long all domains should pause if the next attempt finds no authority."""
        return _grow(PAUSE_FIRST_S, 2, len(self._paused_until), PAUSE_MAX_S)

    def obsolete_certificates(self, now: float) -> list[Certificate]:
        """Return the certificates that were replaced, or that have expired and aren't used.

        A valid certificate of another authority is kept, in case the user switches back. If the
        store is crowded and has nothing else to remove, return the unused one that expires first.
        """
        newest = {
            (each.domain, each.authority): each for each in sorted(self._certificates, key=age_of)
        }
        obsolete = [
            each
            for each in self._certificates
            if each != newest[each.domain, each.authority]
            or (each.not_after < now and not self._is_used(each))
        ]
        if self.is_crowded and not obsolete:
            unused = (each for each in self._certificates if not self._is_used(each))
            return sorted(unused, key=lambda each: each.not_after)[:1]
        return obsolete

    def obsolete_progress(self, now: float) -> list[Progress]:
        """Return the progress of domains that have neither a router nor a certificate."""
        return [
            progress
            for domain, progress in self._progress_by_domain.items()
            if domain not in self._domains
            and domain not in self._served.own_names
            and domain not in self._served.ordered_by_domain
            and progress.retry_at + UNUSED_KEPT_S < now
        ]

    def _is_used(self, certificate: Certificate) -> bool:
        domain = certificate.domain
        return domain in self._domains and certificate == self._served.ordered_by_domain[domain]

    def _describe_served(self, progress: Progress) -> Progress:
        domain, note = progress.domain, ""
        served = self._served.find(domain)
        if served and served.is_own:
            note = "It is your own, which you replace with `swarmctl addon enable https`."
        elif served and served.domain != domain:
            note = f"It is the certificate of {served.domain}."
        if note and note != progress.note:
            # Earlier failures no longer matter.
            progress = progress.without_attempts()
        if not note and domain in self._domains and not self._can_order(domain):
            note = NO_PROVIDER
        if served is None:
            if not (note or progress.attempts or progress.order) and domain in self._domains:
                limit = self._find_limit(domain)
                note = limit.describe() if limit else ""
            return replace(progress, valid_until=0.0, warn_at=0.0, note=note)
        # Each certificate warns once, however many domains it covers.
        is_watched = domain in (self._served.own_names if served.is_own else self._domains)
        warn_at = served.warn_at if is_watched and served.domain == domain else 0.0
        return replace(progress, valid_until=served.not_after, warn_at=warn_at, note=note)

    def _can_order(self, domain: str) -> bool:
        return self._has_provider or not is_wildcard(domain)

    def _find_limit(self, domain: str) -> Limit | None:
        """Return the limit that ends last for a domain. It may be over."""
        earlier = self._served.ordered_by_domain.get(domain)
        if earlier and earlier.authority == self._authority:
            return None
        covering = (limit for limit in self._limits if limit.covers(domain))
        return max(covering, key=lambda limit: limit.until, default=None)

    def _progress_of(self, domain: str) -> Progress:
        stored = self._progress_by_domain.get(domain)
        if stored and stored.authority == self._authority:
            return stored
        return Progress(domain, self._authority, version=stored.version if stored else 0)

    def _is_due(self, progress: Progress, now: float) -> bool:
        domain, served = progress.domain, self._served.find(progress.domain)
        if (served and served.is_own) or not self._can_order(domain):
            return False
        if progress.order:
            return progress.retry_at <= now
        if (limit := self._find_limit(domain)) and now < limit.until:
            return False
        wildcard = self._progress_of(to_wildcard(domain))
        has_wildcard = wildcard.domain != domain and wildcard.domain in self._domains
        if has_wildcard and self._has_provider and wildcard.order and not wildcard.error:
            return False
        if served is None or served.authority != self._authority:
            return progress.attempts == 0 or progress.retry_at <= now
        # A name gets a certificate of its own if its wildcard can't be renewed in time.
        due_at = served.warn_at if has_wildcard and served.domain != domain else served.renew_at
        return max(progress.retry_at, due_at) <= now

    def _priority(self, progress: Progress) -> tuple[bool, int, bool, float, str]:
        """Sort open orders first and failing domains last. Then prefer wildcards, and renewals."""
        domain, served = progress.domain, self._served.find(progress.domain)
        expires_at = served.not_after if served else float("inf")
        is_new = progress.order is None
        return is_new, progress.attempts, not is_wildcard(domain), expires_at, domain


def _retry_wait_s(attempts: int) -> float:
    return _grow(RETRY_FIRST_S, RETRY_FACTOR, attempts - 1, RETRY_MAX_S)


def _grow(first: float, factor: int, steps: int, limit: float) -> float:
    """Return an exponential backoff, which is `first * factor**steps` but at most `limit`."""
    # The exponent is capped, because a large one would overflow a float. 32 exceeds every limit.
    return min(first * factor ** min(steps, 32), limit)
