"""Find and prune networks, and connect containers to them.

A task's networks never change while it runs, so connecting a running container restarts it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from swarm import api
from swarm.client import Client, InUseError, NotFoundError, SwarmError
from swarm.client.operations.container_lookup import IsServiceError, find_container, list_containers
from swarm.client.operations.containers import edit_container
from swarm.client.operations.convergence import wait_for_service
from swarm.client.operations.filters import NO_FILTERS, Filters, Prunable, matcher
from swarm.client.operations.names import natural_key
from swarm.client.operations.pruning import find_deployer, may_prune
from swarm.client.operations.runs import watch_container
from swarm.model.docker.json_values import Json
from swarm.model.docker.network import find_address, members_to_json, network_to_json
from swarm.model.messages import copy_with

_RESTART_TIMEOUT_S = 300.0


def find_networks(client: Client, filters: Filters = NO_FILTERS) -> list[api.Network]:
    """Return the networks that match the filters, sorted by name."""
    found = filter(matcher(client, "network", filters), client.networks.list())
    return sorted(found, key=lambda network: natural_key(network.spec.annotations.name))


def inspect_network(client: Client, reference: str, *, verbose: bool = False) -> Json:
    """Return a network and its containers as JSON. With `verbose`, add its services."""
    network = client.networks.get(reference)
    members = [
        (container, container.task.task)
        for container in list_containers(client, with_tasks=True)
        if container.task is not None
        and container.state in ("running", "dead")
        and find_address(container.task.task.addresses, network.id).address
    ]
    tasks = [task for _, task in members]
    shown = network_to_json(network, (container for container, _ in members))
    if verbose:
        services = [view.service for view in client.services.list()]
        nodes = [view.node for view in client.nodes.list()]
        shown |= members_to_json(network.id, tasks, services, nodes)
    return shown


def prune_networks(client: Client, filters: Filters = NO_FILTERS) -> list[str]:
    """Remove the unused networks that match the filters, and return their names."""
    should_prune = matcher(client, "prune", filters)
    deployer = find_deployer(client)
    names: list[str] = []
    for unused in find_networks(client, {"dangling": ["true"]}):
        annotations = unused.spec.annotations
        is_chosen = should_prune(Prunable(unused.meta.created_at_ns, annotations.labels))
        if is_chosen and may_prune(deployer, annotations):
            # A network that looks unused may still be needed by an update or a rollback.
            with suppress(InUseError, NotFoundError):
                client.networks.remove(unused.id, prune=True)
                names.append(annotations.name)
    return names


def connect_container(client: Client, container: str, reference: api.NetworkReference) -> None:
    """Connect a container to a network. Raise SwarmError if it is already connected."""
    network = reference.network_id
    network_id = client.networks.get(network).id

    def add_network(spec: api.ServiceSpec) -> None:
        if any(joined.network_id == network_id for joined in spec.task.networks):
            raise SwarmError(f"container {container} is already attached to network {network}")
        spec.task.networks.append(copy_with(reference, network_id=network_id))

    _change_networks(client, container, add_network, f"--network-add {network}")


def disconnect_container(client: Client, network: str, container: str) -> None:
    """Disconnect a container from a network. Raise SwarmError if it isn't connected."""
    network_id = client.networks.get(network).id

    def remove_network(spec: api.ServiceSpec) -> None:
        joined_ids = [joined.network_id for joined in spec.task.networks]
        if network_id not in joined_ids:
            raise SwarmError(f"container {container} is not connected to network {network}")
        del spec.task.networks[joined_ids.index(network_id)]

    _change_networks(client, container, remove_network, f"--network-rm {network}")


def _change_networks(
    client: Client, container: str, change: Callable[[api.ServiceSpec], None], suggested_flag: str
) -> None:
    """Change a container's spec, and wait until the change has taken effect.

    If `container` is a service, raise a SwarmError that points the user to `service update`.
    """
    try:
        found = find_container(client, container)
    except IsServiceError:
        raise SwarmError(
            f"{container} wasn't started with `swarmctl run`. To change a service's networks, run "
            f"`swarmctl service update {suggested_flag} SERVICE`."
        ) from None
    edited = edit_container(client, found, change).service
    if found.spec.unstarted:
        # Wait until the updated task exists. Otherwise a following `start` could run the old task,
        # which has the old networks.
        for runs in watch_container(client, found):
            if any(task.revision == edited.task_revision for task in runs.tasks.values()):
                return
    wait_for_service(client, found.service.id, timeout_s=_RESTART_TIMEOUT_S)
