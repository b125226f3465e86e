"""The order of work, and decisions that the simulation doesn't reach."""

from __future__ import annotations

import pytest

from swarm.gateways.certificates.orders import (
    ERROR_LENGTH_MAX,
    NO_PROVIDER,
    RETRY_MAX_S,
    AuthorityUnavailableError,
    Order,
    OrderError,
    Plan,
    Progress,
    Scope,
)
from swarm.gateways.certificates.served import Certificate, Served

DAY_S = 24 * 3600


def certificate(domain: str, day: int, authority: str = "real") -> Certificate:
    return Certificate(domain, authority, day * DAY_S, (day + 90) * DAY_S, domain, "key")


def test_open_orders_come_first_and_failing_domains_last() -> None:
    expected = ["open", "urgent", "due", "new", "failing"]
    certificates = [certificate("urgent", 0), certificate("due", 10), certificate("fresh", 11)]
    progress = {
        "open": Progress("open", "real", attempts=3, order=Order("url", "key")),
        "failing": Progress("failing", "real", attempts=1),
    }
    domains, chosen = {*expected, "fresh"}, []
    while attempt := Plan("real", domains, certificates, progress).next_attempt(70 * DAY_S):
        chosen.append(attempt.domain)
        domains.remove(attempt.domain)
    assert chosen == expected


def test_new_authority_replaces_certificates_without_a_gap() -> None:
    staging, real = certificate("a", 1, "staging"), certificate("a", 0)
    waiting = {"a": Progress("a", "staging", attempts=9, retry_at=3 * DAY_S, version=7)}
    plan = Plan("real", {"a"}, [staging], waiting)
    assert plan.next_attempt(2 * DAY_S) == Progress("a", "real", version=7)
    assert Served("real", [staging]).find("a") == staging
    assert Served("real", [staging, real]).find("a") == real
    plan = Plan("real", {"a"}, [staging, real], {})
    assert plan.obsolete_certificates(2 * DAY_S) == []
    assert plan.obsolete_certificates(100 * DAY_S) == [staging]


def test_clock_far_ahead_does_not_renew_in_a_loop() -> None:
    fresh, now = certificate("a", 0), 365 * DAY_S
    progress = Progress("a", "real").succeeded(fresh, now)
    assert Plan("real", {"a"}, [fresh], {"a": progress}).next_attempt(now + 3600) is None


def test_wait_follows_retry_after_but_ends_within_a_day() -> None:
    first = Progress("a", "real").started(0)
    assert first.failed(AuthorityUnavailableError("", 900), 0, 0).retry_at == 900
    assert first.failed(AuthorityUnavailableError("", 1e12), 0, 0).retry_at == RETRY_MAX_S
    assert Progress("a", "real", attempts=10_000).started(0).retry_at == RETRY_MAX_S


def test_error_text_is_short_and_printable() -> None:
    error = Progress("a", "real").started(0).failed(OrderError("\x1b[2J\n" * 999), 0, 0).error
    assert error.isprintable()
    assert len(error) == ERROR_LENGTH_MAX


def test_deployment_does_not_shorten_retry_after() -> None:
    failed = Progress("a", "real", attempts=9).failed(AuthorityUnavailableError("", 900), 0, 0)
    assert failed.hurried(1).retry_at == 900


@pytest.mark.parametrize(
    ("refusal", "wait_s", "free"),
    [
        ((9000, Scope.NEW_DOMAINS, "a.io"), 9000, "open.a.io renewed.a.io ba.io"),
        ((36, Scope.NEW_DOMAINS), 36, "open.a.io renewed.a.io"),
        ((0, Scope.NEW_DOMAINS), 600, "open.a.io renewed.a.io"),
        ((90, Scope.DOMAIN), 90, "open.a.io renewed.a.io a.io y.a.io ba.io"),
        ((9000,), 9000, "open.a.io renewed.a.io a.io y.a.io ba.io"),
        ((90,), 90, ""),
        ((9000, Scope.ALL), 9000, ""),
    ],
)
def test_refusal_delays_only_the_domains_in_its_scope(refusal, wait_s: int, free: str) -> None:
    now, error = 70 * DAY_S, AuthorityUnavailableError("", *refusal)
    certificates = [certificate("renewed.a.io", 0), certificate("y.a.io", 0, "staging")]
    stored = {
        "x.a.io": Progress("x.a.io", "real").started(now).failed(error, now, 5),
        "open.a.io": Progress("open.a.io", "real", order=Order("url", "key")),
    }
    names = {"open.a.io", "renewed.a.io", "a.io", "y.a.io", "ba.io"}

    def list_due(at: float) -> set[str]:
        return {n for n in names if Plan("real", {n}, certificates, stored).next_attempt(at)}

    assert list_due(now) == list_due(now + wait_s - 1) == set(free.split())
    assert list_due(now + wait_s) == names


def test_limit_of_another_authority_delays_nothing() -> None:
    error = AuthorityUnavailableError("", 9000, Scope.NEW_DOMAINS)
    stored = {"a": Progress("a", "staging").started(0).failed(error, 0, 0)}
    assert Plan("real", {"b"}, [], stored).next_attempt(1)


def list_updates(domains: set[str], stored: dict[str, Progress], *own: Certificate) -> dict:
    while update := Plan("real", domains, [], stored, own).next_update(0):
        stored[update.domain] = update
    return stored


def test_own_certificate_replaces_orders_and_warns_once() -> None:
    own, domains = certificate("*.a.io", 0, authority=""), {"x.a.io", "y.x.a.io"}
    stored = list_updates(domains, {"x.a.io": Progress("x.a.io", "real", 3, error="old")}, own)
    shown = {name: (each.valid_until, each.warn_at, each.error) for name, each in stored.items()}
    assert shown == {"*.a.io": (90 * DAY_S, 60 * DAY_S, ""), "x.a.io": (90 * DAY_S, 0, "")}
    assert Plan("real", {"x.a.io"}, [], stored, [own]).next_attempt(99 * DAY_S) is None
    assert Plan("real", domains, [], stored, [own]).next_attempt(0).domain == "y.x.a.io"
    assert not any(each.valid_until or each.note for each in list_updates(domains, stored).values())


def test_traefik_gets_no_certificate_that_hides_a_better_one() -> None:
    names = {"old.a.io": 0, "*.a.io": 1, "new.a.io": 2, "x.b.io": 9}
    ordered = [certificate(name, day) for name, day in names.items()]
    served = Served("real", ordered, [certificate("*.b.io", 0, authority="")])
    assert [chain for chain, _ in served.list_files()] == ["*.a.io", "*.b.io", "new.a.io"]


def test_wildcard_without_provider_is_not_ordered() -> None:
    assert Plan("real", {"*.a.io"}, [], {}).next_attempt(0) is None
    assert list_updates({"*.a.io"}, {})["*.a.io"].note == NO_PROVIDER
