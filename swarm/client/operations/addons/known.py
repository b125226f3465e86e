"""The add-ons that `swarmctl addon` knows."""

from __future__ import annotations

import re
from ipaddress import IPv4Address, ip_network

from swarm.client import SwarmError
from swarm.client.operations.addons import floating_ip
from swarm.client.operations.addons.addon import Addon, SecretFile, Values, Variable
from swarm.client.operations.addons.dns_credentials import PROVIDERS, read_credentials
from swarm.client.operations.addons.own_certificate import BINARY_HINT, read_certificate
from swarm.model.limits import PORT_MAX
from swarm.model.networks.dns_providers import FAILOVER_PROVIDERS, has_dns_failover
from swarm.model.networks.proxy import CERTIFICATE_SERVICE

# deploy/traefik.yml has the same default.
_LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"
_CERTIFICATES = r"(-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\r\n]+-----END CERTIFICATE-----[\r\n]*)+"


def _describe_authority(values: Values) -> str:
    authority = values.get("ACME_DIRECTORY", _LETS_ENCRYPT)
    if authority == _LETS_ENCRYPT:
        authority = "Let's Encrypt (https://letsencrypt.org/repository/)"
    return f"To get certificates, you must accept the terms of {authority}."


def _check_failover(values: Values, given: Values) -> list[str]:
    if values.get("DNS_FAILOVER") != "true" or has_dns_failover(values):
        return []
    if "DNS_PROVIDER" not in values:
        raise SwarmError(
            "DNS_FAILOVER needs your DNS provider. Add DNS_PROVIDER=NAME DNS_CREDENTIALS=FILE."
        )
    reason = (
        f"DNS_FAILOVER doesn't work with {values['DNS_PROVIDER']}, because it could damage your "
        f"other records. Move the zone to one of {', '.join(FAILOVER_PROVIDERS)}, or set "
        "DNS_FAILOVER=false and use one address for all nodes (docs/how-to/one-address.md)."
    )
    if given.keys() & {"DNS_FAILOVER", "DNS_PROVIDER"}:
        raise SwarmError(reason)
    # The deployed values must not stop an upgrade. The new service changes no address with them.
    return [f"{reason} Until then, a dead node keeps its records."]


def _read_page(text: str, _values: Values) -> tuple[str, str]:
    if not text.strip():
        raise ValueError("The file is empty. To return to our page, write OUTAGE_PAGE=.")
    return text, ""


def _are_networks(text: str) -> bool:
    # Traefik doesn't know netmasks. With /0, every visitor could forge an address.
    return all(
        re.fullmatch(r"[0-9a-fA-F.:]+(/[1-9][0-9]{0,2})?", part) and ip_network(part)
        for part in text.split(",")
    )


def _number_up_to(most: int) -> Variable:
    return Variable(
        f"a number from 1 to {most}",
        lambda text: re.fullmatch("[1-9][0-9]*", text) and int(text) <= most,
    )


HTTPS = Addon(
    name="https",
    summary="Serve your domains on ports 80 and 443, with certificates",
    stack="traefik",
    paths=("deploy/traefik.yml", "deploy/certificates", "swarm/gateways/certificates"),
    variables={
        "ACME_DIRECTORY": Variable.matching(
            "a URL without a password, such as https://ca.example.com/acme/directory",
            r"https?://[\w.:\[\]-]+(/[\w.~%/:+=?&-]*)?",
        ),
        "ACME_ROOT": Variable.matching(
            'only certificates in PEM format, as in ACME_ROOT="$(cat root.crt)"', _CERTIFICATES
        ),
        "DNS_FAILOVER": Variable.matching("true or false", "true|false"),
        "DNS_PROVIDER": Variable(f"one of {', '.join(PROVIDERS)}", PROVIDERS.__contains__),
        "DNS_RESOLVERS": Variable(
            "IPv4 addresses, such as 1.1.1.1,9.9.9.9",
            lambda text: all(map(IPv4Address, text.split(","))),
        ),
        "DOMAIN_EMAIL": Variable.matching(
            "an address such as you@example.com", r"[\w.%+'-]+@[\w.-]+(,[\w.%+'-]+@[\w.-]+)*"
        ),
        "MEMORY_MB": Variable.matching("a number of at least 200", "[2-9][0-9]{2}|[1-9][0-9]{3,5}"),
        "READ_TIMEOUT": Variable.matching("a time such as 30m or 4h", "[1-9][0-9]{0,4}[smh]"),
        "TRAEFIK_VERSION": Variable.matching(
            "a version from v3.7 on, such as v3.7.9",
            r"v3\.([7-9]|[1-9][0-9])(\.[0-9]{1,3})?(@sha256:[0-9a-f]{64})?",
        ),
        "TRUSTED_PROXIES": Variable(
            "the IP addresses or subnets of your CDN or load balancers, such as "
            "192.168.1.5,2001:db8::/32",
            _are_networks,
        ),
    },
    secret_files=(
        SecretFile(
            "CERTIFICATE",
            CERTIFICATE_SERVICE,
            read_certificate,
            has_suffix=True,
            has_comments=True,
            binary_hint=BINARY_HINT,
        ),
        SecretFile("OUTAGE_PAGE", CERTIFICATE_SERVICE, _read_page),
        SecretFile(
            "DNS_CREDENTIALS",
            CERTIFICATE_SERVICE,
            read_credentials,
            "DNS_PROVIDER",
            has_comments=True,
        ),
    ),
    secret="certificates-key",  # noqa: S106
    describe_terms=_describe_authority,
    check_values=_check_failover,
    next_step="Give a service a domain with `x-domains: [shop.example.com:8000]`.",
)
FLOATING_IP = Addon(
    name="floating-ip",
    summary="Keep one IP address of your own network on a living node",
    stack="floating-ip",
    paths=("deploy/floating-ip/stack.yml", "deploy/floating-ip"),
    variables={
        "ADDRESS": Variable("an IPv4 address such as 192.168.1.100", IPv4Address),
        "CHECK_PORT": _number_up_to(PORT_MAX),
        "ROUTER_ID": _number_up_to(255),
    },
    check_before=floating_ip.check_cluster,
    check_built=floating_ip.check_network,
    check_after=floating_ip.check_address,
)
MONITORING = Addon(
    name="monitoring",
    summary="Run Prometheus, Grafana and node-exporter",
    stack="monitoring",
    paths=("deploy/monitoring/stack.yml", "deploy/monitoring"),
    secret="grafana-password",  # noqa: S106
    secret_notice="Write down the password of Grafana's user admin: {}",  # noqa: S106
    next_step="Run `ssh -L 3000:127.0.0.1:3000 NODE`, and open http://localhost:3000.",
)
ADDON_BY_NAME = {addon.name: addon for addon in (HTTPS, FLOATING_IP, MONITORING)}
