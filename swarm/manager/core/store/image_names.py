"""Find the cluster's images by their names, which may start with an address of its registry."""

import re
from collections.abc import Container, Iterator
from contextlib import suppress
from ipaddress import ip_address

from swarm import api
from swarm.manager.core.store import View
from swarm.manager.core.store.kinds import by_image, image_id_of
from swarm.model.images.reference import InvalidReference, parse
from swarm.model.networks.networks import registry_port

# A client that runs on a manager can also reach the registry through these hosts.
LOOPBACK_HOSTS = ("localhost", "127.0.0.1")
_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_DNS_NAME = re.compile(rf"(?=.{{1,253}}$){_LABEL}(?:\.{_LABEL})*")


def addresses(view: View, node_ids: Container[str] | None = None) -> list[str]:
    """Return the registry's addresses as HOST:PORT.

    Hosts that a user has configured come first, then the managers' IPs, then their hostnames.
    `node_ids` selects managers. All count by default, because names outlive a stopped registry.
    """
    cluster = view.cluster()
    added: list[tuple[str, int]] = []
    by_ip: list[tuple[str, int]] = []
    by_name: list[tuple[str, int]] = []
    for member in view.members():
        joined = re.fullmatch(r"(.+):([0-9]{1,5})", member.join_address)
        node = view.node(member.node_id)
        if member.removed or joined is None or node is None or cluster is None:
            continue
        if node_ids is not None and node.id not in node_ids:
            continue
        port = registry_port(int(joined[2]))
        added += [(host, port) for host in cluster.registry.hosts]
        by_ip.append((joined[1], port))
        by_name.append((node.description.hostname, port))
    found = [(normal_host(host), port) for host, port in (*added, *by_ip, *by_name)]
    return list(dict.fromkeys(f"{host}:{port}" for host, port in found if host))


def without_address(view: View, image: str) -> str:
    """Remove the registry's address from an image reference. Other references are unchanged.

    The cluster stores MANAGER:PORT/app as app, so the name is the same through every manager.
    """
    address, slash, name = image.partition("/")
    if not slash or ":" not in address:
        return image
    return name if address.lower() in _addresses_with_loopback(view) else image


def _addresses_with_loopback(view: View) -> list[str]:
    own = addresses(view)
    own += [f"{host}:{one.rpartition(':')[2]}" for one in own for host in LOOPBACK_HOSTS]
    return own


def is_own(view: View, image: str) -> bool:
    """Return True if an image reference names the cluster's registry."""
    return without_address(view, image) != image


def find_by_name(view: View, text: str) -> api.Image | None:
    """Find an image by name. Return None if the reference is invalid or has a digest."""
    try:
        reference = parse(without_address(view, text))
    except InvalidReference:
        return None
    if reference.digest:
        return None
    return view.get_by_name(api.Image, reference.with_default_tag().familiar)


def find_image_of(view: View, container: api.ContainerSpec) -> api.Image | None:
    """Return the cluster's image that the container would run now, if there is one."""
    return view.image(image_id_of(container)) or find_by_name(view, container.image)


def find_revisions(view: View, key: str) -> Iterator[api.ServiceRevision]:
    """Yield the revisions that refer to one of the cluster's images by this id or name."""
    for known_as in (key, *(f"{address}/{key}" for address in _addresses_with_loopback(view))):
        yield from view.find(api.ServiceRevision, by_image, known_as)


def normal_host(text: str) -> str:
    """Normalize a host for use in an image reference. Return "" if it isn't a DNS name or an IP."""
    with suppress(ValueError):
        if "%" not in text:
            ip = ip_address(text.strip("[]"))
            return f"[{ip}]" if ":" in text else str(ip)
    return text.lower() if _DNS_NAME.fullmatch(text.lower()) else ""
