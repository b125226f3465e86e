"""Find the names that need a certificate, in the domains and in hand-written Traefik labels.

Source: Traefik's reference, "Rules & Priority" and "ACME, Domain Definition".
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice

# A domain needs three configs during a renewal, and docker-certificates.sock allows 1,000.
DOMAINS_MAX = 300
# A label of this length can name 300 domains of a usual length.
LABEL_LENGTH_MAX = 16 << 10
WARNINGS_MAX = 100

# This is a service's virtual address, and one of its ports.
Target = tuple[str, int]

_TRUE = ("1", "t", "true")
_ROUTER_LABEL = re.compile(r"traefik\.((?:http|tcp)\.routers\.[^.]+)\.(.+)")
_LISTED_DOMAINS = re.compile(r"tls\.domains\[\d+\]\.(main|sans)")
_RULE_PART = re.compile(r'`[^`]*`|"[^"]*"|\w+|[!()]')
_DNS_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
# A domain's last part must start with a letter, which excludes IP addresses.
_DOMAIN = re.compile(rf"(?=.{{,253}}\Z)(?:{_DNS_LABEL}\.)+(?=[a-z]){_DNS_LABEL}")


@dataclass(frozen=True)
class Domain:
    """A domain of a service, as protos/swarm/api/v1/domain.proto describes it."""

    name: str
    # The service's virtual address.
    address: str = ""
    port: int = 0
    redirect: str = ""
    protocol: str = "http"
    passwords: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)
    allow: Sequence[str] = ()
    middlewares: Sequence[str] = ()
    path: str = ""
    strip_path: bool = False
    has_labels: bool = False
    labelled_rules: Sequence[str] = ()
    state: str = "serving"
    pool: int = 0

    @property
    def target(self) -> Target:
        return self.address, self.port


@dataclass
class Wanted:
    """The domains that need a certificate, and warnings about names that can't get one."""

    domains: set[str] = field(default_factory=set[str])
    warnings: set[str] = field(default_factory=set[str])


def find_domains(
    labels_by_service: Mapping[str, Mapping[str, str]], declared: Iterable[str] = ()
) -> Wanted:
    """Return the declared names, and those of all routers with TLS. At DOMAINS_MAX, earlier win."""
    wanted = Wanted()
    wanted.warnings.update(islice(_add_names(wanted.domains, declared), WARNINGS_MAX))
    for service, labels in labels_by_service.items():
        for router, options in _tls_routers(labels):
            for problem in _add_domains(wanted.domains, options):
                if len(wanted.warnings) < WARNINGS_MAX:
                    wanted.warnings.add(f"Service {service}, traefik.{router[:100]}: {problem}")
    return wanted


def is_certifiable(name: str) -> bool:
    """Return True for a full domain name or a wildcard, in lower case."""
    return _DOMAIN.fullmatch(name.removeprefix("*.")) is not None


def _tls_routers(labels: Mapping[str, str]) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the name and the options of each router for which Traefik decrypts the traffic."""
    labels = {key.lower(): value.lower() for key, value in labels.items()}
    if labels.get("traefik.enable") not in _TRUE:
        return
    options_by_router: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for key, value in sorted(labels.items()):
        if found := _ROUTER_LABEL.fullmatch(key):
            options_by_router[found[1]][found[2]] = value
    for router, options in options_by_router.items():
        has_tls = options.get("tls") in _TRUE or any(key.startswith("tls.") for key in options)
        if has_tls and options.get("tls.passthrough") not in _TRUE:
            yield router, options


def _add_domains(domains: set[str], options: Mapping[str, str]) -> Iterator[str]:
    """Add a router's domains to `domains`, and yield a warning for each name that is left out."""
    if any(len(value) > LABEL_LENGTH_MAX for value in options.values()):
        yield f"a label has more than {LABEL_LENGTH_MAX} characters. Split the router."
        return
    rule = options.get("rule", "")
    listed = ",".join(value for key, value in options.items() if _LISTED_DOMAINS.fullmatch(key))
    names = [*_hosts_in(rule), *listed.replace(",", " ").split()]
    if not listed and (not names or "hostregexp" in rule or "hostsniregexp" in rule):
        yield (
            f"the rule {rule[:200]!r} doesn't name all its domains, so they get no certificate. "
            "Use Host(`DOMAIN`), or list them in the label tls.domains[0].sans."
        )
    yield from _add_names(domains, names)


def _add_names(domains: set[str], names: Iterable[str]) -> Iterator[str]:
    for name in names:
        domain = name.removesuffix(".")
        if not is_certifiable(domain):
            yield f"{name[:260]!r} gets no certificate. Use a full domain name."
        elif len(domains) < DOMAINS_MAX or domain in domains:
            domains.add(domain)
        else:
            yield f"{domain} gets no certificate, because the limit is {DOMAINS_MAX} domains."


def _hosts_in(rule: str) -> Iterator[str]:
    """Yield the arguments of Host and HostSNI in a lower-case rule, unless they are negated."""
    negated_by_depth, negates_next, matcher = [False], False, ""
    for part in _RULE_PART.findall(rule):
        if part == "!":
            negates_next = not negates_next
        elif part == "(":
            negated_by_depth.append(negated_by_depth[-1] != negates_next)
            negates_next = False
        elif part == ")":
            if len(negated_by_depth) > 1:
                negated_by_depth.pop()
        elif part[0] not in '`"':
            matcher = part
        elif matcher in ("host", "hostsni") and not negated_by_depth[-1]:
            yield part[1:-1]
