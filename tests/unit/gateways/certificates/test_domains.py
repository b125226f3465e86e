"""Which domains the Traefik labels of services ask for."""

from __future__ import annotations

import pytest

from swarm.gateways.certificates.domains import (
    DOMAINS_MAX,
    LABEL_LENGTH_MAX,
    WARNINGS_MAX,
    find_domains,
)


def labels(rule: str, **options: str) -> dict[str, str]:
    options = {"rule": rule, **(options or {"tls.certresolver": "le"})}
    router = {f"traefik.http.routers.web.{key}": value for key, value in options.items()}
    return {"traefik.enable": "true", **router}


@pytest.mark.parametrize(
    ("rule", "domains"),
    [
        ("Host(`Shop.Example.com.`)", "shop.example.com"),
        ('(Host("a.io") || host(`b.io`)) && PathPrefix(`/c.io`)', "a.io b.io"),
        ("Host(`a.io`, `b.io`)", "a.io b.io"),
        ("!Host(`a.io`) && !(Path(`/`) || Host(`b.io`)) && Host(`c.io`)", "c.io"),
        ('Header(`X`, `Host("a.io")`) && Host(`xn--bcher-kva.io`)))', "xn--bcher-kva.io"),
    ],
)
def test_rule_names_its_domains(rule: str, domains: str) -> None:
    wanted = find_domains({"shop": labels(rule)})
    assert (wanted.domains, wanted.warnings) == (set(domains.split()), set())


@pytest.mark.parametrize(
    "ignored",
    [
        labels("Host(`a.io`)", entrypoints="web"),
        labels("Host(`a.io`)", tls="false"),
        labels("Host(`a.io`)", **{"tls.passthrough": "true"}),
        labels("Host(`a.io`)") | {"traefik.enable": "false"},
    ],
)
def test_router_without_tls_needs_no_certificate(ignored: dict[str, str]) -> None:
    assert find_domains({"shop": ignored}) == find_domains({})


def test_tcp_routers_and_listed_domains_count() -> None:
    tcp = {
        "Traefik.Enable": "True",
        "traefik.tcp.routers.db.rule": "HostSNI(`db.io`)",
        "traefik.tcp.routers.db.TLS": "true",
    }
    listed = {"tls.domains[0].main": "a.io", "tls.domains[0].sans": "b.io, *.c.io"}
    wanted = find_domains({"db": tcp, "shop": labels("HostRegexp(`.+`)", **listed)})
    assert (wanted.domains, wanted.warnings) == ({"db.io", "a.io", "b.io", "*.c.io"}, set())


@pytest.mark.parametrize(
    ("rule", "named"),
    [
        ("HostRegexp(`.+`)", "hostregexp(`.+`)"),
        *((f"Host(`{name}`)", name) for name in ("*.*.a.io", "10.0.0.1", "lease", "a_b.io")),
        (f"Host(`{'a.' * 130}io`)", "a.a.a"),
        ("(" * (LABEL_LENGTH_MAX + 1), "Split the router"),
    ],
    ids=range(7),
)
def test_unusable_rule_is_named_in_a_warning(rule: str, named: str) -> None:
    wanted = find_domains({"shop": labels(rule)})
    (warning,) = wanted.warnings
    assert not wanted.domains
    assert "Service shop, traefik.http.routers.web" in warning
    assert named in warning


def test_earlier_services_win_at_the_limit() -> None:
    wanted = find_domains({f"s{n}": labels(f"Host(`s{n}.io`)") for n in range(2 * DOMAINS_MAX)})
    assert wanted.domains == {f"s{n}.io" for n in range(DOMAINS_MAX)}
    assert len(wanted.warnings) == WARNINGS_MAX


def test_declared_domains_win_over_labels_at_the_limit() -> None:
    declared = [f"s{n}.io" for n in range(DOMAINS_MAX)]
    assert find_domains({"shop": labels("Host(`a.io`)")}, declared).domains == set(declared)
