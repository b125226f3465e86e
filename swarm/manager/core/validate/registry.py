"""The addresses of the cluster's registry."""

import re
from contextlib import suppress
from ipaddress import ip_address

from swarm import api
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.core.validate import objects
from swarm.model.limits import REGISTRY_HOSTS_MAX
from swarm.model.messages import copy_with
from swarm.model.networks import registry_port

# A client that runs on a manager can also reach the registry through these hosts.
LOOPBACK_HOSTS = ("localhost", "127.0.0.1")
_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_DNS_NAME = re.compile(rf"(?=.{{1,253}}$){_LABEL}(?:\.{_LABEL})*")


def addresses(view: View) -> list[str]:
    """Return the registry's addresses as HOST:PORT.

    Hosts that a user has configured come first, then the managers' IPs, then their hostnames.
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
        port = registry_port(int(joined[2]))
        added += [(host, port) for host in cluster.registry.hosts]
        by_ip.append((joined[1], port))
        by_name.append((node.description.hostname, port))
    found = [(_normal_host(host), port) for host, port in (*added, *by_ip, *by_name)]
    return list(dict.fromkeys(f"{host}:{port}" for host, port in found if host))


def without_address(view: View, image: str) -> str:
    """Remove the registry's address from an image reference. Other references are unchanged.

    The cluster stores MANAGER:PORT/app as app, so the name is the same through every manager.
    """
    address, slash, name = image.partition("/")
    if not slash or ":" not in address:
        return image
    own = addresses(view)
    own += [f"{host}:{one.rpartition(':')[2]}" for one in own for host in LOOPBACK_HOSTS]
    return name if address.lower() in own else image


def is_own(view: View, image: str) -> bool:
    """Return True if an image reference names the cluster's registry."""
    return without_address(view, image) != image


def update(view: View, request: api.UpdateRegistryRequest, who: str) -> api.Transaction:
    """Build a transaction that adds or removes the registry's hosts.

    Raise InvalidRequest if a host is invalid or unknown, or if there would be too many.
    """
    cluster = view.cluster()
    assert cluster is not None, "a leader has the cluster's row"
    hosts = dict.fromkeys(cluster.registry.hosts)
    for text in request.remove_hosts:
        if _normal_host(text) not in hosts:
            raise InvalidRequest(f"host {text[:64]} not found", ErrorCode.NOT_FOUND)
        del hosts[_normal_host(text)]
    for text in request.add_hosts:
        if not _normal_host(text):
            raise InvalidRequest(
                f"Invalid host {text[:64]!r}. Give a DNS name or an IP address, without a port."
            )
        hosts[_normal_host(text)] = None
    if len(hosts) > REGISTRY_HOSTS_MAX:
        raise InvalidRequest(f"the registry can have at most {REGISTRY_HOSTS_MAX} added hosts")
    changed = copy_with(cluster)
    changed.registry.hosts[:] = hosts
    return objects.replace(changed, who)


def _normal_host(text: str) -> str:
    """Normalize a host for use in an image reference. Return "" if it isn't a DNS name or an IP."""
    with suppress(ValueError):
        if "%" not in text:
            ip = ip_address(text.strip("[]"))
            return f"[{ip}]" if ":" in text else str(ip)
    return text.lower() if _DNS_NAME.fullmatch(text.lower()) else ""
