"""Find the addresses at which people reach a service, and the state of their certificates."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime

from swarm import api
from swarm.model.docker.json_values import Json

# The page has no room for more, and a label can name thousands.
_URLS_MAX = 20
_RULE_LABEL = re.compile(r"(traefik\.http\.routers\.[^.]+)\.rule")
# These patterns allow only characters that are safe in a link.
_HOSTS = re.compile(r"(?<!!)\bHost\(([`\"][-\w.`\", ]{1,2000})\)", re.ASCII | re.IGNORECASE)
_PATH = re.compile(r"(?<!!)\bPath(?:Prefix)?\([`\"](/[-\w./~]{0,200})[`\"]\)", re.ASCII)
# The certificate service writes these (swarm/gateways/certificates/store.py). Only admins can
# create other configs with this prefix.
_CERTIFICATE_LABEL = "swarm.certificate"
_CERTIFICATE_PREFIX = "certificates."
_STATUS = re.compile(r"(?:Valid until ([-\d]{10} [:\d]{8}) UTC\. ?)?(.*)", re.DOTALL)


def find_urls(labels: Mapping[str, str]) -> list[str]:
    """Return the URLs that a service's labels ask Traefik to serve."""
    value_by_key = {key.lower(): value for key, value in sorted(labels.items())}
    if value_by_key.get("traefik.enable", "").lower() not in ("1", "t", "true"):
        return []
    scheme_by_place: dict[str, str] = {}
    for label in [*filter(None, map(_RULE_LABEL.fullmatch, value_by_key))][:_URLS_MAX]:
        rule, tls = value_by_key[label[0]], f"{label[1]}.tls"
        has_tls = any(k.startswith(tls) and v != "false" for k, v in value_by_key.items())
        path = next(iter(_PATH.findall(rule)), "").removesuffix("/")
        for host in re.findall(r"[-\w.]+", " ".join(_HOSTS.findall(rule)).lower()):
            # Many stacks have a second router that only redirects to HTTPS.
            if has_tls or host + path not in scheme_by_place:
                scheme_by_place[host + path] = "https" if has_tls else "http"
    return [f"{scheme}://{place}" for place, scheme in scheme_by_place.items()][:_URLS_MAX]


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
