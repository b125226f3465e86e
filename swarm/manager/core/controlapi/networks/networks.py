"""Create and remove networks, connect services to them, and validate references to them."""

from collections.abc import Iterable
from ipaddress import IPv4Network

from swarm import api
from swarm.manager.core.allocator.addresses import pick_address
from swarm.manager.core.allocator.subnets import (
    RESERVED_RANGES,
    find_hidden_pool,
    pick_ingress_subnet,
    pick_subnet,
)
from swarm.manager.core.controlapi import objects, resolve
from swarm.manager.core.controlapi.annotations import check_labels, check_name
from swarm.manager.core.controlapi.networks import isolation
from swarm.manager.core.errors import ErrorCode, FailedPrecondition, InvalidRequest
from swarm.manager.core.store import Draft, Ids, View
from swarm.manager.core.store.address_index import network_conflict, subnets_overlap
from swarm.manager.core.store.kinds import KIND_BY_TYPE, by_route
from swarm.model.calls.rejections import ErrorKind
from swarm.model.limits import (
    ALIASES_MAX,
    AUX_ADDRESSES_MAX,
    NETWORKS_MAX,
    NETWORKS_PER_SERVICE_MAX,
    PORT_MAX,
)
from swarm.model.messages import copy_with
from swarm.model.networks import networks
from swarm.model.networks.networks import BRIDGE, HOST, NONE
from swarm.model.services.autoscaling import most_replicas
from swarm.model.services.updates import reserved_ports
from swarm.model.stacks.external_networks import describe_missing_network
from swarm.model.stacks.stacks import ONE_OFF_OF_LABEL, RUN_LABEL

_DATA_PATH_PORT_MIN = 1024


def create(
    view: View, spec: api.NetworkSpec, ids: Ids, who: str, members: Iterable[api.ServiceSpec] = ()
) -> api.Transaction:
    """Build a transaction that creates a network, taking its id from `ids`.

    If the spec has no subnet, allocate one large enough for the services in `members`. A new
    ingress network replaces the current one, which is allowed only if no service publishes a port.
    """
    _check_spec(spec)
    _check_limit(view)
    transaction = api.Transaction()
    if spec.ingress and (replaced := view.ingress_network()) is not None:
        transaction = remove(view, replaced.id, who)
        view = Draft(view)
        view.delete(api.TABLE_NETWORK, replaced.id)
    objects.check_name_free(view, api.Network, spec.annotations.name)
    subnet = _choose_subnet(view, spec, members)
    gateway = spec.gateway or str(subnet[1])
    network = api.Network(id=ids.new(), spec=spec, subnet=str(subnet), gateway=gateway)
    if message := network_conflict(network, view.rows(api.Network)):
        raise FailedPrecondition(message)
    transaction.MergeFrom(objects.create(network, who))
    return transaction


def remove(view: View, network_id: str, who: str, *, prune: bool = False) -> api.Transaction:
    """Build a transaction that deletes a network.

    Raise InvalidRequest if a service uses the network, or with `prune` if a release does. Tasks
    that are stopping don't block the deletion, and keep their addresses until they have ended.
    """
    if prune and view.is_needed_by_release(api.TABLE_NETWORK, network_id):
        raise FailedPrecondition(
            f"network {network_id} is in use by a stack's earlier release", kind=ErrorKind.IN_USE
        )
    if network_id in networks.PREDEFINED:
        raise FailedPrecondition(f"{network_id} is a pre-defined network and cannot be removed")
    if objects.require(view, api.Network, network_id).spec.ingress:
        for service in view.services():
            if networks.ingress_ports(reserved_ports(service)) or service.domain_names:
                raise FailedPrecondition(
                    f"ingress network cannot be removed because service {service.name} depends "
                    "on it. Remove all published ports and domains first."
                )
    for service in view.services():
        if any(one.network_id == network_id for one in service.connections):
            raise FailedPrecondition(
                KIND_BY_TYPE[api.Network].in_use_message(network_id, [service.name]),
                kind=ErrorKind.IN_USE,
            )
    return objects.remove(view, api.Network, network_id, who)


def connect(view: View, request: api.ConnectNetworkRequest, who: str) -> api.Transaction:
    """Build a transaction that adds or removes one of a service's connections.

    Raise FailedPrecondition if the service may not join the network, or only through its spec.
    """
    service = copy_with(objects.require(view, api.Service, request.service_id))
    network = find_network(view, request.network.network_id)
    spec = copy_with(view.current_spec(service.id))
    skipped = {network.id, *(one.network_id for one in spec.task.networks)}
    connections = [
        copy_with(one)
        for one in service.connections
        if one.network_id not in skipped and view.get(api.Network, one.network_id)
    ]
    if not request.disconnect:
        if not networks.can_connect_live(spec.task, request.network, network):
            name = network.spec.annotations.name
            raise FailedPrecondition(f"Network {name} needs new tasks. Update the service instead.")
        if all(one.network_id != network.id for one in service.connections):
            pick_address(view, network, service.id)  # This raises an error if the network is full.
        spec.task.networks.extend([*connections, request.network])
        try:
            resolve_references(view, spec)
        except InvalidRequest as error:
            # The spec comes from the store. Unless the refusal is logged, a retry could succeed.
            raise FailedPrecondition(error.message) from None
        isolation.check_spec(view, spec)
        connections.append(spec.task.networks[-1])
    service.ClearField("connections")
    service.connections.extend(connections)
    return objects.replace(service, who)


def find_network(view: View, reference: str) -> api.Network:
    """Return the stored or predefined network with this id, name or id prefix."""
    if reference in networks.PREDEFINED:
        return next(found for found in networks.predefined_networks() if found.id == reference)
    return resolve.find_object(view, api.Network, reference)


def check_external(view: View, specs: Iterable[api.ServiceSpec]) -> None:
    """Raise InvalidRequest if a stack's services join a network that nobody has created."""
    joined = (one.network_id or one.network_name for spec in specs for one in spec.task.networks)
    for name in dict.fromkeys(one for one in joined if one != BRIDGE):
        try:
            find_network(view, name)
        except InvalidRequest as error:
            if error.kind != ErrorKind.NO_SUCH_OBJECT:
                continue  # `resolve_references` reports this, and names the service.
            raise InvalidRequest(
                describe_missing_network(name),
                ErrorCode.NOT_FOUND,
                subject=f"network {name}",
            ) from None


def resolve_references(view: View, spec: api.ServiceSpec) -> None:
    """Resolve a service's network references and check that it may join each network."""
    if len(spec.task.networks) > NETWORKS_PER_SERVICE_MAX:
        raise InvalidRequest(
            f"a service can join at most {NETWORKS_PER_SERVICE_MAX} networks. Remove some."
        )
    joined: set[str] = set()
    has_bridge = _drop_bridge(spec)
    for reference in spec.task.networks:
        network = find_network(view, reference.network_id or reference.network_name)
        reference.network_id, reference.network_name = network.id, network.spec.annotations.name
        reference.internal = network.spec.internal
        if network.id in joined:
            raise InvalidRequest(
                f"service is already attached to network {reference.network_name}. List it once."
            )
        joined.add(network.id)
        _check_joinable(network, spec)
        _check_aliases(reference)
        _check_driver_options(reference)
        if reference.fixed_address:
            _check_fixed_address(network, reference.fixed_address, spec)
    # Any other network gives a task the way out that it would get from the bridge.
    others = spec.task.networks
    if (
        has_bridge
        and others
        and all(one.internal or one.network_id in (HOST, NONE) for one in others)
    ):
        raise InvalidRequest(
            f"network bridge can't be combined with network {others[0].network_name}. To reach "
            "the outside, create another network and join that."
        )


def _drop_bridge(spec: api.ServiceSpec) -> bool:
    """Remove the references to the network "bridge", and return True if there were any."""
    found = [one for one in spec.task.networks if (one.network_id or one.network_name) == BRIDGE]
    for reference in found:
        if reference.fixed_address:
            raise InvalidRequest("A fixed address needs a network that you created. Add --network.")
        spec.task.networks.remove(reference)
    return bool(found)


def check_exist(view: View, service: api.Service, revision: int, earlier: api.ServiceSpec) -> None:
    """Raise InvalidRequest if a rollback needs a network that has been removed."""
    for reference in networks.overlay_networks_of(earlier.task):
        if view.get(api.Network, reference.network_id) is None:
            raise FailedPrecondition(
                f"Service {service.name} can't return to revision {revision}: network "
                f"{reference.network_name} was removed. See its other revisions with "
                f"`swarmctl history service {service.name}`."
            )


def update(network: api.Network, spec: api.NetworkSpec, who: str) -> api.Transaction:
    """Build a transaction that updates a network to match a changed stack file.

    Raise InvalidRequest if the change would affect running tasks. Docker would silently ignore the
    change instead.
    """
    _check_spec(spec)
    differs = {
        "subnet": spec.subnet not in ("", network.subnet),
        "gateway": spec.gateway not in ("", network.gateway),
        "ip_range": spec.ip_range != network.spec.ip_range,
        "aux_addresses": spec.aux_addresses != network.spec.aux_addresses,
        "internal": spec.internal != network.spec.internal,
    }
    if changed := [setting for setting, is_changed in differs.items() if is_changed]:
        raise FailedPrecondition(
            f"`{changed[0]}` can't be changed on an existing network. Give the network another "
            "name in the file, or remove the stack first."
        )
    updated = copy_with(network)
    updated.spec.CopyFrom(spec)
    return objects.replace(updated, who)


def check_settings(settings: api.NetworkSettings, routes: Iterable[str]) -> None:
    """Raise InvalidRequest if a new cluster's settings are invalid or hide its node's routes."""
    for pool in settings.address_pools:
        shortest = _require_subnet("default-addr-pool", pool).prefixlen
        if not shortest <= settings.subnet_length <= networks.PREFIX_LENGTH_MAX:
            raise InvalidRequest(
                f"default-addr-pool-mask-length must be from {shortest} to "
                f"{networks.PREFIX_LENGTH_MAX} for the pool {pool}"
            )
    if pool := find_hidden_pool(settings, routes):
        raise InvalidRequest(
            f"default-addr-pool {pool} overlaps with this machine's routes, so tasks couldn't "
            "reach the hosts there. Choose a range that `ip route` doesn't list, or leave it out."
        )
    if not _DATA_PATH_PORT_MIN <= settings.data_path_port <= PORT_MAX:
        raise InvalidRequest(f"data-path-port must be from {_DATA_PATH_PORT_MIN} to {PORT_MAX}")


def _check_spec(spec: api.NetworkSpec) -> None:
    name = spec.annotations.name
    check_name("network", name)
    check_labels("network labels", spec.annotations.labels)
    if name in networks.PREDEFINED:
        raise InvalidRequest(f"{name} is a pre-defined network. Choose another name.")
    if spec.ingress and (spec.attachable or spec.internal):
        raise InvalidRequest("the ingress network can't be attachable or internal")
    if option := networks.find_protective_option(spec.options):
        raise InvalidRequest(
            f"The option {option} is not supported. {networks.PROTECTIVE_OPTION_REMEDY}"
        )
    if spec.subnet:
        _check_subnet(spec)
    elif spec.gateway:
        raise InvalidRequest("A gateway needs a subnet. Give the subnet too.")
    elif spec.ip_range or spec.aux_addresses:
        raise InvalidRequest("An ip-range or aux-address needs a subnet. Give the subnet too.")


def _check_subnet(spec: api.NetworkSpec) -> None:
    subnet = _require_subnet("subnet", spec.subnet)
    for reserved, purpose in RESERVED_RANGES.items():
        if subnets_overlap(spec.subnet, reserved):
            raise InvalidRequest(
                f"subnet {subnet} overlaps with {reserved}, which is reserved for {purpose}. "
                "Choose another subnet."
            )
    if spec.gateway and not networks.is_host_address(spec.gateway, subnet):
        raise InvalidRequest(f"the gateway must be an address from {subnet[1]} to {subnet[-2]}")
    if spec.ip_range and not _require_subnet("ip-range", spec.ip_range).subnet_of(subnet):
        raise InvalidRequest(f"the ip-range {spec.ip_range} must be a part of the subnet {subnet}")
    if len(spec.aux_addresses) > AUX_ADDRESSES_MAX:
        raise InvalidRequest(f"a network can have at most {AUX_ADDRESSES_MAX} auxiliary addresses")
    for name, ip in sorted(spec.aux_addresses.items()):
        if not (networks.ALIAS.fullmatch(name) and networks.is_host_address(ip, subnet)):
            raise InvalidRequest(
                f"invalid aux-address '{name}={ip}'. Give a host name and an address from "
                f"{subnet[1]} to {subnet[-2]}."
            )


def _require_subnet(setting: str, text: str) -> IPv4Network:
    subnet = networks.parse_subnet(text)
    if subnet is None or subnet.prefixlen > networks.PREFIX_LENGTH_MAX:
        raise InvalidRequest(
            f"invalid {setting} '{text}'. Give an IPv4 range such as 10.0.9.0/24, with a prefix "
            f"length of at most {networks.PREFIX_LENGTH_MAX}."
        )
    if str(subnet) != text:
        raise InvalidRequest(f"invalid {setting} {text}: it should be {subnet}")
    return subnet


def _check_limit(view: View) -> None:
    if len(view.rows(api.Network)) >= NETWORKS_MAX:
        raise FailedPrecondition(
            f"A cluster can have at most {NETWORKS_MAX} networks. Run `swarmctl network prune`."
        )


def _choose_subnet(
    view: View, spec: api.NetworkSpec, members: Iterable[api.ServiceSpec]
) -> IPv4Network:
    if spec.subnet:
        _check_routes(view, spec)
        return IPv4Network(spec.subnet)
    return pick_ingress_subnet(view) if spec.ingress else pick_subnet(view, members)


def _check_routes(view: View, spec: api.NetworkSpec) -> None:
    """Raise InvalidRequest if the subnet hides a node's route, unless the user allows that."""
    routes = view.index_keys(api.Node, by_route)
    if networks.OVERLAP_OPTION in spec.options or not networks.find_overlap(spec.subnet, routes):
        return
    for node in view.nodes():
        if route := networks.find_overlap(spec.subnet, node.description.routes):
            raise FailedPrecondition(
                f"subnet {spec.subnet} overlaps with the route to {route} on node "
                f"{node.description.hostname}, so the network's tasks couldn't reach the hosts "
                "there. Choose another subnet, or leave it out. To use it anyway, add "
                f"`--opt {networks.OVERLAP_OPTION}`, or `driver_opts: "
                f'{{{networks.OVERLAP_OPTION}: ""}}` in a Compose file.'
            )


def _check_joinable(network: api.Network, spec: api.ServiceSpec) -> None:
    name = network.spec.annotations.name
    if network.spec.ingress:
        raise InvalidRequest(
            f'Service cannot be explicitly attached to the ingress network "{name}". Remove it '
            "from the service's networks, and publish a port instead."
        )
    if network.id in networks.PREDEFINED:
        if len(spec.task.networks) > 1:
            raise InvalidRequest(
                f"network {name} can't be combined with other networks. Remove it, or the others."
            )
        if network.id == networks.NONE and spec.endpoint.ports:
            raise InvalidRequest(
                "a service on the network none can't publish ports. Remove them, or join another "
                "network."
            )
    elif _is_standalone(spec) and not (network.spec.attachable or network.spec.bridge):
        raise FailedPrecondition(
            f"network {name} not manually attachable. Create it with --attachable, or use "
            "`swarmctl service create`."
        )


def _is_standalone(spec: api.ServiceSpec) -> bool:
    """Return True for a container created by `swarmctl run`.

    Containers from `compose run` don't count, because they join the same networks as their service.
    """
    labels = spec.annotations.labels
    return RUN_LABEL in labels and ONE_OFF_OF_LABEL not in labels


def _check_fixed_address(network: api.Network, ip: str, spec: api.ServiceSpec) -> None:
    name, subnet = network.spec.annotations.name, networks.parse_subnet(network.subnet)
    if subnet is None:
        raise InvalidRequest(f"network {name} has no addresses of its own. Leave the address out.")
    if not networks.is_host_address(ip, subnet) or ip == network.gateway:
        raise InvalidRequest(
            f"the address on network {name} must be from {subnet[1]} to {subnet[-2]}, and not "
            f"the gateway {network.gateway}"
        )
    if ip in network.spec.aux_addresses.values():
        raise InvalidRequest(f"{ip} is an auxiliary address of network {name}. Choose another one.")
    overlaps = api.UPDATE_ORDER_START_FIRST in (spec.update.order, spec.rollback.order)
    if overlaps or not spec.HasField("replicated") or most_replicas(spec) > 1:
        raise InvalidRequest(
            f"Only one task at a time can have the address {ip}. Use one replica and the update "
            "order stop-first, or leave the address out."
        )


def _check_aliases(reference: api.NetworkReference) -> None:
    if len(reference.aliases) > ALIASES_MAX:
        raise InvalidRequest(f"a service can have at most {ALIASES_MAX} aliases on a network")
    if len(reference.links) > ALIASES_MAX:
        raise InvalidRequest(f"a service can have at most {ALIASES_MAX} links on a network")
    for link in reference.links:
        if not all(map(networks.ALIAS.fullmatch, networks.split_link(link))):
            raise InvalidRequest(f"invalid link '{link}'. Give two DNS names, as in db:database.")
    for alias in reference.aliases:
        if not networks.ALIAS.fullmatch(alias):
            raise InvalidRequest(
                f"alias '{alias}' is not a valid DNS name. Use letters, digits, '_', '-' and '.'."
            )


def _check_driver_options(reference: api.NetworkReference) -> None:
    for key in sorted(reference.driver_options):
        if key.startswith(networks.DOCKER_OPTION_PREFIX):
            raise InvalidRequest(
                f"The driver option {key} is not supported. "
                f"Remove it from the settings for network {reference.network_name}."
            )
