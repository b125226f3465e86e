"""Find the addresses at which people reach a service, and the state of their certificates."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime
from itertools import islice

from swarm import api
from swarm.model.docker import certificate_configs
from swarm.model.docker.json_values import Json
from swarm.model.networks.ports import uses_traefik
from swarm.model.traefik.labels import ROUTER, TLS_ENTRY_POINTS, read_labels
from swarm.model.traefik.rules import PATH_END

# The page has no room for more, and a label can name thousands.
_URLS_MAX = 20
# These patterns allow only characters that are safe in a link.
_HOST = re.compile(r"[-\w.]{1,253}", re.ASCII)
_PATH = re.compile(r"/[-\w./~]{0,200}", re.ASCII)
# The certificate service writes this text (swarm/gateways/certificates/store.py).
_STATUS = re.compile(r"(?:Valid until ([-\d]{10} [:\d]{8}) UTC\. ?)?(.*)", re.DOTALL)


def find_urls(labels: Mapping[str, str]) -> list[str]:
    """Return the URLs that a service's labels ask Traefik to serve."""
    routers = (one for one in read_labels(labels, "") if one.kind == ROUTER)
    scheme_by_place: dict[str, str] = {}
    for router in islice(routers, _URLS_MAX) if uses_traefik(labels) else ():
        has_tls = any(k.startswith("tls") and v != "false" for k, v in router.options.items())
        has_tls = has_tls or not TLS_ENTRY_POINTS.isdisjoint(router.list_option("entrypoints"))
        for match in router.matches:
            path = match.prefix.rstrip(f"/{PATH_END}")
            place = match.host + (path if _PATH.fullmatch(path) else "")
            # Many stacks have a second router that only redirects to HTTPS.
            if _HOST.fullmatch(match.host) and (has_tls or place not in scheme_by_place):
                scheme_by_place[place] = "https" if has_tls else "http"
    return [f"{scheme}://{place}" for place, scheme in scheme_by_place.items()][:_URLS_MAX]


def is_of_certificates(annotations: api.Annotations) -> bool:
    """Return True for a config that the certificate service keeps for itself."""
    # Only admins can create other configs with this prefix.
    has_prefix = annotations.name.startswith(certificate_configs.NAME_PREFIX)
    return has_prefix and certificate_configs.LABEL in annotations.labels


def describe_certificate(annotations: api.Annotations) -> Json | None:
    """Return the status in a config of the certificate service, or None if it holds none."""
    found = _STATUS.fullmatch(annotations.labels.get("status", ""))
    if not (found and found[0]):
        return None
    try:
        until_s = datetime.fromisoformat(f"{found[1]}Z").timestamp()
    except ValueError:
        until_s = 0
    domain = annotations.labels[certificate_configs.LABEL]
    return {"domain": domain, "validUntil": round(until_s * 1000), "remark": found[2]}
