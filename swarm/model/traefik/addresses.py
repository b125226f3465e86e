"""Find the addresses at which people reach a service, and the state of their certificates."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from datetime import datetime

from swarm import api
from swarm.model.docker.json_values import Json
from swarm.model.ports import uses_traefik

# The page has no room for more, and a label can name thousands.
_URLS_MAX = 20
_RULE_LENGTH_MAX = 4096
# deploy/traefik.yml and Traefik's manual give these names to the entry point with TLS.
_TLS_ENTRY_POINTS = frozenset({"https", "websecure"})
_RULE_LABEL = re.compile(r"(traefik\.http\.routers\.[^.]+)\.rule")
# These patterns allow only characters that are safe in a link.
_HOSTS = re.compile(r"(?<!!)\bHost\(([`\"][-\w.`\", ]{1,2000})\)", re.ASCII | re.IGNORECASE)
_PATH = re.compile(r"\bPath(?:Prefix)?\([`\"](/[-\w./~]{0,200})[`\"]\)", re.ASCII)
# The certificate service writes these (swarm/gateways/certificates/store.py). Only admins can
# create other configs with this prefix.
_CERTIFICATE_LABEL = "swarm.certificate"
_CERTIFICATE_PREFIX = "certificates."
_STATUS = re.compile(r"(?:Valid until ([-\d]{10} [:\d]{8}) UTC\. ?)?(.*)", re.DOTALL)


def find_urls(labels: Mapping[str, str]) -> list[str]:
    """Return the URLs that a service's labels ask Traefik to serve."""
    value_by_key = {key.lower(): value for key, value in sorted(labels.items())}
    if not uses_traefik(labels):
        return []
    scheme_by_place: dict[str, str] = {}
    for label in [*filter(None, map(_RULE_LABEL.fullmatch, value_by_key))][:_URLS_MAX]:
        tls, entry_points = f"{label[1]}.tls", value_by_key.get(f"{label[1]}.entrypoints", "")
        has_tls = any(k.startswith(tls) and v != "false" for k, v in value_by_key.items())
        has_tls = has_tls or not _TLS_ENTRY_POINTS.isdisjoint(entry_points.split(","))
        for place in _find_places(value_by_key[label[0]][:_RULE_LENGTH_MAX]):
            # Many stacks have a second router that only redirects to HTTPS.
            if has_tls or place not in scheme_by_place:
                scheme_by_place[place] = "https" if has_tls else "http"
    return [f"{scheme}://{place}" for place, scheme in scheme_by_place.items()][:_URLS_MAX]


def _find_places(rule: str) -> Iterator[str]:
    """Yield each domain of a router's rule, with the path that it needs."""
    for alternative in rule.split("||"):
        paths = [] if "!" in alternative else _PATH.findall(alternative)
        for host in re.findall(r"[-\w.]+", " ".join(_HOSTS.findall(alternative)).lower()):
            yield host + "".join(paths[:1]).removesuffix("/")


def is_of_certificates(annotations: api.Annotations) -> bool:
    """Return True for a config that the certificate service keeps for itself."""
    has_prefix = annotations.name.startswith(_CERTIFICATE_PREFIX)
    return has_prefix and _CERTIFICATE_LABEL in annotations.labels


def describe_certificate(annotations: api.Annotations) -> Json | None:
    """Return the status in a config of the certificate service, or None if it holds none."""
    found = _STATUS.fullmatch(annotations.labels.get("status", ""))
    if not (found and found[0]):
        return None
    try:
        until_s = datetime.fromisoformat(f"{found[1]}Z").timestamp()
    except ValueError:
        until_s = 0
    domain = annotations.labels[_CERTIFICATE_LABEL]
    return {"domain": domain, "validUntil": round(until_s * 1000), "remark": found[2]}
