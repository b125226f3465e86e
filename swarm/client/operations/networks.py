"""Find and prune networks, and connect containers to them (docs/design/networks.md)."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress

from swarm import api
from swarm.client import Client, InUseError, NotFoundError, SwarmError
from swarm.client.operations.container_lookup import (
    IsServiceError,
    find_container,
    get_container,
    list_containers,
)
from swarm.client.operations.containers import edit_container
from swarm.client.operations.filters import NO_FILTERS, Filters, Prunable, matcher
from swarm.client.operations.names import natural_key
from swarm.client.operations.pruning import find_deployer, may_prune
from swarm.client.operations.runs import watch_container
from swarm.client.operations.waiting.convergence import wait_for_service
from swarm.model.docker.json_values import Json
from swarm.model.docker.network import find_task_address, members_to_json, network_to_json
from swarm.model.messages import copy_with
from swarm.model.networks.networks import (
    BRIDGE,
    NONE,
    can_connect_live,
    has_networks,
    predefined_network_of,
)
from swarm.model.quoting import quote_word
from swarm.model.services.containers import Container
from swarm.model.services.tasks import has_process
from swarm.model.stacks.stacks import CONTAINER_NAME_LABEL

_RESTART_TIMEOUT_S = 300.0
_LINK_TIMEOUT_S = 30.0  # The agent retries a failed change of the router every 10 s.
_LINK_POLL_S = 0.05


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
        and (
            find_task_address(container.task.task, network.id)
            or predefined_network_of(container.spec.task) == network.id
        )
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
    """Connect a container to a network, together with the other replicas of its service.

    The container keeps running if possible. Raise SwarmError if it is already connected.
    """
    network = client.networks.get(reference.network_id)
    found, view = _find_member(
        client, container, f"--network-add {quote_word(reference.network_id)}"
    )
    # A deployment in Docker ends a project's connections, so its programs connect again.
    connections = view.service.connections if found.is_standalone else ()
    if any(one.network_id == network.id for one in (*view.spec.task.networks, *connections)):
        raise SwarmError(
            f"container {container} is already attached to network {reference.network_id}"
        )
    joined = copy_with(reference, network_id=network.id)
    if name := view.spec.annotations.labels.get(CONTAINER_NAME_LABEL):
        joined.aliases.append(name)
    if can_connect_live(view.spec.task, joined, network) and _may_keep_running(client, found):
        client.networks.connect(view.service.id, joined)
        _await_link(client, found, network.id, is_wanted=True)
        return

    def add_network(spec: api.ServiceSpec) -> None:
        if predefined_network_of(spec.task) == NONE:
            del spec.task.networks[:]
        spec.task.networks.append(joined)

    _edit_networks(client, found, view, add_network)


def disconnect_container(client: Client, network: str, container: str) -> None:
    """Undo `connect_container`. Raise SwarmError if the container isn't on the network."""
    network_id = client.networks.get(network).id
    found, view = _find_member(client, container, f"--network-rm {quote_word(network)}")
    in_spec = [joined.network_id for joined in view.spec.task.networks] or [BRIDGE]
    is_connected = any(joined.network_id == network_id for joined in view.service.connections)
    if is_connected:
        client.networks.disconnect(view.service.id, network_id)
        _await_link(client, found, network_id, is_wanted=False)
    if network_id not in in_spec:
        # A container with other networks has left the bridge, though its client can't know that.
        if is_connected or network_id == BRIDGE:
            return
        raise SwarmError(f"container {container} is not connected to network {network}")

    def remove_network(spec: api.ServiceSpec) -> None:
        kept = [copy_with(one) for one in spec.task.networks if one.network_id != network_id]
        if network_id == BRIDGE:
            # Only other networks take a task off the bridge. One with ports can't be on "none".
            existing = {one.id for one in client.networks.list()}
            kept = [one for one in view.service.connections if one.network_id in existing]
            if not (kept or spec.endpoint.ports):
                kept = [api.NetworkReference(network_id=NONE)]
            elif not kept and found.state == "running":
                raise SwarmError(
                    f"container {container} publishes ports, so it needs a network. Connect it to "
                    "another one first."
                )
        del spec.task.networks[:]
        spec.task.networks.extend(kept)

    _edit_networks(client, found, view, remove_network)


def _find_member(
    client: Client, reference: str, suggested_flag: str
) -> tuple[Container, api.ServiceView]:
    """Return the container with this name, id or hostname, and its service."""
    try:
        found = get_container(client, reference)
    except NotFoundError:
        found = _find_by_hostname(client, reference, suggested_flag)
    service_id = found.task.task.service_id if found.task else found.service.id
    return found, client.services.get(service_id)


def _find_by_hostname(client: Client, reference: str, suggested_flag: str) -> Container:
    named = [
        one
        for one in list_containers(client, with_tasks=True)
        if one.task and one.state == "running" and one.task.task.hostname == reference.lower()
    ]
    if reference and len(named) == 1:
        return named[0]
    try:
        return find_container(client, reference)
    except IsServiceError:
        raise SwarmError(
            f"{reference} is a service. Name one of its containers, or run "
            f"`swarmctl service update {suggested_flag} {reference}`."
        ) from None
    except NotFoundError:
        raise NotFoundError(f"No such container: {reference}") from None


def _may_keep_running(client: Client, container: Container) -> bool:
    """Return True if the container's node and the caller's role allow a live connection."""
    node_id = container.task.task.node_id if container.task else ""
    if not node_id or (container.is_standalone and container.state != "running"):
        return False
    node = client.nodes.get(node_id).node
    return has_networks(node.description.data_path) and find_deployer(client) is None


def _await_link(client: Client, container: Container, network_id: str, *, is_wanted: bool) -> None:
    """Wait until a running container has gained or lost its interface, or raise SwarmError."""
    deadline = time.monotonic() + _LINK_TIMEOUT_S
    while container.task and has_process(task := client.tasks.get(container.task.task.id).task):
        if (network_id in task.status.container.connected_network_ids) == is_wanted:
            return
        if time.monotonic() > deadline:
            raise SwarmError(
                f"The node of container {container.docker_name} hasn't changed its networks yet. "
                "Run `swarmctl network doctor`."
            )
        time.sleep(_LINK_POLL_S)


def _edit_networks(
    client: Client,
    container: Container,
    view: api.ServiceView,
    change: Callable[[api.ServiceSpec], None],
) -> None:
    """Change the spec of a container's service, and wait until its tasks are replaced."""
    if container.is_standalone:
        edited = edit_container(client, container, change).service
    else:
        edited = client.services.edit(view.service.id, change).service.service
    if container.spec.unstarted:
        # Wait until the updated task exists. Otherwise a following `start` could run the old task,
        # which has the old networks.
        for runs in watch_container(client, container):
            if any(task.revision == edited.task_revision for task in runs.tasks.values()):
                return
    wait_for_service(client, edited.id, timeout_s=_RESTART_TIMEOUT_S)
