"""Convert networks and network attachments to and from Docker's JSON format."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import IPv4Network

from swarm import api
from swarm.model.docker.codec import from_json
from swarm.model.docker.json_values import (
    ApiError,
    Json,
    get_bool,
    get_map,
    get_object,
    get_objects,
    get_text,
    get_value,
    map_to_json,
    reject_keys,
    rfc3339_nano,
)
from swarm.model.networks.networks import (
    BRIDGE,
    HOST,
    INGRESS_NAME,
    LOCAL_SUBNET,
    NONE,
    PREDEFINED,
    SPARE_LOCAL_SUBNET,
    addresses_of,
    ip_of,
    is_host_address,
)
from swarm.model.services.containers import Container
from swarm.model.services.tasks import container_name_of, is_terminal

OVERLAY = "overlay"


def driver_of(network: api.Network) -> str:
    return {HOST: "host", NONE: "null"}.get(network.id, BRIDGE if network.spec.bridge else OVERLAY)


def scope_of(network: api.Network) -> str:
    return "local" if network.id in PREDEFINED or network.spec.local_scope else "swarm"


def check_driver(driver: str, scope: str) -> None:
    """Raise ApiError if the requested network driver or scope isn't supported."""
    if driver not in ("", OVERLAY):
        raise ApiError(f"The network driver {driver} is not supported. Use --driver overlay.")
    if scope not in ("", "swarm"):
        raise ApiError(f"The scope {scope} is not supported. Every network has the scope swarm.")


def network_spec_from_json(source: Json) -> api.NetworkSpec:
    """Parse the body of POST /networks/create. Raise ApiError for unsupported options.

    A bridge network, which is Docker's default, becomes a cluster network that standalone
    containers can join.
    """
    driver, scope = get_text(source, "Driver"), get_text(source, "Scope")
    is_bridge = driver in ("", BRIDGE) and not get_bool(source, "Ingress")
    if not (is_bridge and scope in ("", "local", "swarm")):
        check_driver(driver, scope)
    reject_keys(source, ("EnableIPv6", "ConfigOnly", "ConfigFrom"))
    if get_value(source, "EnableIPv4") is False:
        raise ApiError("A network without IPv4 is not supported.")
    ipam = get_object(source, "IPAM") or {}
    if (driver := get_text(ipam, "Driver")) not in ("", "default"):
        raise ApiError(f"The IPAM driver {driver} is not supported.")
    config, *others = get_objects(ipam, "Config") or [Json()]
    if others:
        raise ApiError("A network can have only one subnet.")
    options = get_map(source, "Options")
    return api.NetworkSpec(
        annotations=from_json(api.Annotations, source),
        subnet=get_text(config, "Subnet"),
        gateway=get_text(config, "Gateway"),
        ip_range=get_text(config, "IPRange"),
        aux_addresses=get_map(config, "AuxiliaryAddresses"),
        attachable=get_bool(source, "Attachable"),
        internal=get_bool(source, "Internal"),
        ingress=get_bool(source, "Ingress"),
        options=options,
        ipam_options=get_map(ipam, "Options"),
        bridge=is_bridge,
        local_scope=is_bridge and scope != "swarm",
    )


def network_to_json(network: api.Network, containers: Iterable[Container] = ()) -> Json:
    """Return Docker's Network object, with the given containers as its members."""
    spec = network.spec
    subnets = [_subnet_to_json(network)] if network.subnet else []
    ipam_options = map_to_json(spec.ipam_options) or None
    return {
        "Name": spec.annotations.name,
        "Id": network.id,
        "Created": rfc3339_nano(network.meta.created_at_ns),
        "Scope": scope_of(network),
        "Driver": driver_of(network),
        "EnableIPv4": True,
        "EnableIPv6": False,
        "IPAM": {"Driver": "default", "Options": ipam_options, "Config": subnets},
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.ingress,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": {
            member.id: {
                "Name": member.service.name,
                "EndpointID": member.task.task.id,
                "IPv4Address": find_task_address(member.task.task, network.id),
                "IPv6Address": "",
            }
            for member in containers
            if member.task is not None
        },
        "Options": map_to_json(spec.options),
        "Labels": map_to_json(spec.annotations.labels),
    }


def _subnet_to_json(network: api.Network) -> Json:
    shown: Json = {
        "Subnet": network.subnet,
        "IPRange": network.spec.ip_range,
        "Gateway": network.gateway,
        "AuxiliaryAddresses": map_to_json(network.spec.aux_addresses),
    }
    return {key: value for key, value in shown.items() if value}


def members_to_json(
    network_id: str,
    tasks: Iterable[api.Task],
    services: Iterable[api.Service],
    nodes: Iterable[api.Node],
) -> Json:
    """Build the `Peers` and `Services` fields of `network inspect -v` from a network's tasks."""
    description_by_id = {node.id: node.description for node in nodes}
    peer_by_node_id: dict[str, Json] = {}
    tasks_by_service_id: dict[str, list[Json]] = {}
    for task in tasks:
        node = description_by_id.get(task.node_id, api.NodeDescription())
        peer_by_node_id[task.node_id] = {"Name": node.hostname, "IP": node.data_path.address}
        tasks_by_service_id.setdefault(task.service_id, []).append(
            {
                "Name": container_name_of(task),
                "EndpointID": task.id,
                "EndpointIP": find_task_address(task, network_id).partition("/")[0],
                "Info": {"Host IP": node.data_path.address},
            }
        )
    service_by_name: Json = {}
    for service in sorted(services, key=lambda service: service.name):
        virtual_ip = ip_of(_find_address(service.addresses, network_id))
        if virtual_ip or service.id in tasks_by_service_id:
            service_by_name[service.name] = {
                "VIP": virtual_ip,
                "Ports": [
                    f"Target: {port.target_port}, Publish: {port.published_port}"
                    for port in service.ports
                ],
                "Tasks": tasks_by_service_id.get(service.id, []),
            }
    peers = sorted(peer_by_node_id.values(), key=lambda peer: peer["Name"])
    return {"Peers": peers, "Services": service_by_name}


def find_task_address(task: api.Task, network_id: str) -> str:
    """Return a task's address on a network with its prefix length, or "" if it has none."""
    if network_id == BRIDGE and (ip := task.status.container.local_address):
        is_spare = is_host_address(ip, IPv4Network(SPARE_LOCAL_SUBNET))
        return f"{ip}/{(SPARE_LOCAL_SUBNET if is_spare else LOCAL_SUBNET).partition('/')[2]}"
    return _find_address(addresses_of(task), network_id).address


def _find_address(addresses: Iterable[api.NetworkAddress], network_id: str) -> api.NetworkAddress:
    """Return the address on the given network, or an empty message if there is none."""
    return next((one for one in addresses if one.network_id == network_id), api.NetworkAddress())


def attachments_to_json(view: api.TaskView) -> list[Json]:
    """Return a task's `NetworksAttachments`, which proxies use to find its IPs."""
    return [
        {
            "Network": {
                "ID": address.network_id,
                "Spec": {"Name": _find_reference(view, address).network_name},
                "DriverState": {"Name": OVERLAY},
            },
            "Addresses": [address.address],
        }
        for address in addresses_of(view.task)
    ]


def endpoints_to_json(view: api.TaskView) -> Json:
    """Return a container's `NetworkSettings.Networks`. An exited container has no addresses."""
    shown: Json = {
        reference.network_name: _endpoint_to_json(reference, "")
        for reference in list_references(view)
    }
    for address in () if is_terminal(view.task) else addresses_of(view.task):
        reference = _find_reference(view, address)
        shown[reference.network_name] = _endpoint_to_json(reference, address.address)
    if not is_terminal(view.task) and (local_address := find_task_address(view.task, BRIDGE)):
        # Docker puts a container without networks on its default bridge, and tools look there.
        shown[BRIDGE] = _endpoint_to_json(api.NetworkReference(network_id=BRIDGE), local_address)
    return shown


def _endpoint_to_json(reference: api.NetworkReference, address: str) -> Json:
    ip, _, prefix_length = address.partition("/")
    return {
        "Aliases": list(reference.aliases) or None,
        "IPAMConfig": {"IPv4Address": reference.fixed_address} if reference.fixed_address else None,
        "Links": list(reference.links) or None,
        "DriverOpts": map_to_json(reference.driver_options) or None,
        "NetworkID": reference.network_id,
        "IPAddress": ip,
        "IPPrefixLen": int(prefix_length or 0),
    }


def list_references(view: api.TaskView) -> list[api.NetworkReference]:
    return [*view.spec.task.networks, *(one.network for one in view.task.connections)]


def _find_reference(view: api.TaskView, address: api.NetworkAddress) -> api.NetworkReference:
    """Look up the network that an address belongs to.

    A task has a reference to every network except ingress.
    """
    ingress = api.NetworkReference(network_id=address.network_id, network_name=INGRESS_NAME)
    return next((n for n in list_references(view) if n.network_id == address.network_id), ingress)
