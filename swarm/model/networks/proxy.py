"""Name the parts of the add-on https, and check the labels that users write for its Traefik.

Traefik reads hand-written labels by itself. We look at them only to find their hosts, and to notice
a protection that would be lost. Source: Traefik's reference, "Routing Configuration, Swarm".
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from swarm import api

# Only the proxy joins this network. Each service with a domain has a virtual address on it.
PROXY_NETWORK = "swarm-proxy"
# Services with hand-written labels join this network.
PUBLIC_NETWORK = "traefik-public"
ADDON_NETWORKS = (PROXY_NETWORK, PUBLIC_NETWORK, "traefik-certificates")
PROXY_SERVICE = "traefik_traefik"
CERTIFICATE_SERVICE = "traefik_certificates"
NEEDS_ADDON = (
    "needs the add-on https of this version. Run `swarmctl addon enable https` as an admin."
)
# The labels with these prefixes configure Traefik, or another proxy that an admin may run.
LABEL_PREFIXES = ("traefik.", "caddy")

ROUTERS, SERVICES = "traefik.http.routers.", "traefik.http.services."
_PORT = "loadbalancer.server.port"
_HOST = re.compile(r"host(?:sni)?\(\s*[`\"]([-*.a-z0-9]{1,253})[`\"]")
# A wildcard's rule ranks below a domain's, and Traefik 3 refuses several names in one Host.
_WILDCARD_OR_LIST = re.compile(r"host\([^()]*[*,]")
# These labels may ask for a password or check an address, in Traefik 3, Traefik 1 or Caddy.
_PROTECTION = re.compile(
    r"traefik\.http\.routers\.[^.]+\.(middlewares|tls\.options)"
    r"|traefik\.([^.]+\.)?frontend\.(auth|whitelist)|caddy.*[._](basic_?auth|forward_auth)"
)
# A file for 0.4.0 may use a domain's service, such as shop_web-8000, in a router with a password.
_GENERATED_NAME = re.compile(r"[^@]+_[^@]+-[0-9]+(@swarm)?")


def list_proxy_labels(spec: api.ServiceSpec) -> tuple[dict[str, str], dict[str, str]]:
    """Return the labels for proxies on the service, and those on its container."""
    return _select_labels(spec.annotations.labels), _select_labels(spec.task.container.labels)


def _select_labels(labels: Mapping[str, str]) -> dict[str, str]:
    return {key: labels[key] for key in sorted(labels) if key.lower().startswith(LABEL_PREFIXES)}


def _lower_labels(labels: Mapping[str, str]) -> dict[str, str]:
    return {key.lower(): value.lower() for key, value in _select_labels(labels).items()}


def is_enabled(labels: Mapping[str, str]) -> bool:
    """Return True if the labels ask Traefik to read them."""
    return _lower_labels(labels).get("traefik.enable") in ("1", "t", "true")


def gather_labels(spec: api.ServiceSpec) -> dict[str, str]:
    """Return the labels that Traefik gets. Without a domain, the container's routes count too."""
    own, of_container = spec.annotations.labels, spec.task.container.labels
    if spec.domains or not is_enabled(own):
        return dict(own)
    taken, prefixes = {key.lower() for key in own}, ("traefik.http", "traefik.tcp")
    keys = (key for key in sorted(of_container) if key.lower().startswith(prefixes))
    return {**own, **{key: of_container[key] for key in keys if key.lower() not in taken}}


def list_hosts_in_rule(rule: str) -> list[str]:
    hosts = {host.removesuffix(".") for host in _HOST.findall(rule.lower())}
    return sorted(hosts - {"*"})


def list_labelled_hosts(spec: api.ServiceSpec) -> list[str]:
    """Return the hosts in the rules of the service's hand-written routers."""
    labels = _lower_labels(gather_labels(spec)) if is_enabled(spec.annotations.labels) else {}
    rules = (value for key, value in labels.items() if key.endswith(".rule"))
    return sorted({host for rule in rules for host in list_hosts_in_rule(rule)})


def list_hosts(spec: api.ServiceSpec) -> list[str]:
    """Return the names of the service's domains, and then the other hosts in its routers."""
    names = (domain.name for domain in spec.domains)
    return list(dict.fromkeys([*names, *list_labelled_hosts(spec)]))


def list_missing_steps(spec: api.ServiceSpec) -> Iterator[str]:
    """Yield what a user must do before the add-on serves the service's hand-written routers."""
    own, of_container = map(_lower_labels, list_proxy_labels(spec))
    labels = own if is_enabled(own) else of_container | own
    if not any(key.startswith(ROUTERS) for key in labels):
        return
    if not is_enabled(own):
        yield "put them under deploy.labels with traefik.enable=true"
    if not any(_is_of_addon(network) for network in spec.task.networks):
        yield f"join the network {PUBLIC_NETWORK}"
    if not any(key.startswith(SERVICES) and ".server." in key for key in labels):
        yield f"add {SERVICES}NAME.{_PORT}"
    if all(any(key.startswith(f"traefik.{p}.") for key in labels) for p in ("docker", "swarm")):
        yield "rename the labels traefik.docker.* to traefik.swarm.*"
    points = ",".join(value for key, value in labels.items() if key.endswith(".entrypoints"))
    if {"web", "websecure"} & set(split_list(points)):
        yield "rename the entry points web and websecure to http and https"


def _is_of_addon(network: api.NetworkReference) -> bool:
    return (network.network_name or network.network_id) in ADDON_NETWORKS


def list_protections(spec: api.ServiceSpec) -> set[str]:
    """Return the keys of the labels that may ask for a password or check an address."""
    keys = (key.lower() for labels in list_proxy_labels(spec) for key in labels)
    return set(filter(_PROTECTION.match, keys))


def check_labels(spec: api.ServiceSpec) -> None:
    """Raise ValueError if a label seems to protect or change a domain, but wouldn't."""
    own, of_container = map(_lower_labels, list_proxy_labels(spec))
    name = re.escape(spec.annotations.name.lower().replace(".", "-"))
    of_domain = re.compile(rf"traefik\.http\.(routers|services)\.{name}(-redirect)?-[0-9]+\.")
    is_served = is_enabled(own) and not any(list_missing_steps(spec))
    for key, value in (*own.items(), *of_container.items()):
        if key.endswith(f"-{value}.{_PORT}"):
            continue  # This label only defines a service for hand-written routers.
        is_about_domain = spec.domains and (_PROTECTION.match(key) or of_domain.match(key))
        is_defined = not spec.domains and f"{SERVICES}{value}.{_PORT}" in own
        uses_domain = (
            key.endswith(".service") and _GENERATED_NAME.fullmatch(value) and not is_defined
        )
        if (is_about_domain or uses_domain) and not (
            is_served and own.get(key) == value and _has_whole_router(own, key)
        ):
            raise ValueError(
                f"The label {key[:200]} of {spec.annotations.name} would have no effect, because "
                "labels don't apply to domains. Use `passwords`, `allow` or `middlewares` in "
                "x-domains, or write a whole router (docs/reference/traefik-labels.md)."
            )


def _has_whole_router(labels: Mapping[str, str], key: str) -> bool:
    """Return True if the router that a label names has its own host and its own service."""
    if not key.startswith((ROUTERS, SERVICES)):
        return False
    router = ROUTERS + key.split(".")[3]
    service, rule = find_service(labels, router), labels.get(f"{router}.rule", "")
    has_service = service in _list_names(labels, SERVICES) or service.endswith("@internal")
    return has_service and bool(_HOST.search(rule) and not _WILDCARD_OR_LIST.search(rule))


def find_service(lowered: Mapping[str, str], router: str) -> str:
    """Return the name of a router's service. Traefik takes the only one if none is named."""
    services = _list_names(lowered, f"traefik.{router.split('.')[1]}.services.")
    only = min(services) if len(services) == 1 else ""
    return lowered.get(f"{router}.service", only).lower().removesuffix("@swarm")


def _list_names(labels: Mapping[str, str], prefix: str) -> set[str]:
    return {key.split(".")[3] for key in labels if key.startswith(prefix)}


def split_list(text: str) -> list[str]:
    return text.replace(",", " ").split()
