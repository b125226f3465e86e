"""Add and remove the hosts of the cluster's registry."""

from swarm import api
from swarm.manager.core.controlapi import objects
from swarm.manager.core.errors import ErrorCode, InvalidRequest
from swarm.manager.core.store import View
from swarm.manager.core.store.image_names import normal_host
from swarm.model.limits import REGISTRY_HOSTS_MAX
from swarm.model.messages import copy_with


def update(view: View, request: api.UpdateRegistryRequest, who: str) -> api.Transaction:
    """Build a transaction that adds or removes the registry's hosts.

    Raise InvalidRequest if a host is invalid or unknown, or if there would be too many.
    """
    cluster = view.cluster()
    assert cluster is not None, "a leader has the cluster's row"
    hosts = dict.fromkeys(cluster.registry.hosts)
    for text in request.remove_hosts:
        if normal_host(text) not in hosts:
            raise InvalidRequest(f"host {text[:64]} not found", ErrorCode.NOT_FOUND)
        del hosts[normal_host(text)]
    for text in request.add_hosts:
        if not normal_host(text):
            raise InvalidRequest(
                f"Invalid host {text[:64]!r}. Give a DNS name or an IP address, without a port."
            )
        hosts[normal_host(text)] = None
    if len(hosts) > REGISTRY_HOSTS_MAX:
        raise InvalidRequest(f"the registry can have at most {REGISTRY_HOSTS_MAX} added hosts")
    changed = copy_with(cluster)
    changed.registry.hosts[:] = hosts
    return objects.replace(changed, who)
