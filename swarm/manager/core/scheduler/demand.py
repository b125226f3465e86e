"""Extract a task's scheduling requirements from its service spec."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from swarm import api
from swarm.manager.core.allocator.data_paths import why_no_networks
from swarm.manager.core.scheduler.constraint import Constraint, label_key, matches, parse_all
from swarm.manager.core.store import View
from swarm.manager.core.store.image_names import find_image_of
from swarm.model.containers.isolation import confines_nothing, find_container_need, runs_only_demo
from swarm.model.docker.access import find_socket
from swarm.model.images.architectures import go_architecture
from swarm.model.images.manifests import platforms_of_image
from swarm.model.networks.domains import needs_ingress
from swarm.model.networks.networks import ingress_ports, overlay_networks_of, predefined_network_of
from swarm.model.nodes.host_access import missing_access, needed_access
from swarm.model.volumes import is_local_volume, writable_sources

# Maps Go's architecture names to those of `uname`. Images and nodes may use either.
_ARCHITECTURES = {"amd64": "x86_64", "arm64": "aarch64"}
# Maps a node's architecture to the 32-bit one whose programs it also runs.
_32_BIT_ARCHITECTURES = {"x86_64": "386", "aarch64": "arm"}

# A protocol and a port number.
HostPort = tuple[int, int]


@dataclass(frozen=True, slots=True)
class Demand:
    """The resource reservations, host ports and placement rules of a service revision."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    # The ports published in host mode, as (port, host IP) pairs. An empty IP means all addresses.
    host_ports: tuple[tuple[HostPort, str], ...] = ()
    # The reserved generic resources, as (kind, amount) pairs.
    generic: tuple[tuple[str, int], ...] = ()
    constraints: tuple[Constraint, ...] = ()
    # The kinds of host access that the node must allow, such as "privileged".
    host_access: tuple[str, ...] = ()
    # The supported (os, architecture) pairs. An empty tuple allows any platform.
    platforms: tuple[tuple[str, str], ...] = ()
    # The maximum number of replicas per node, or 0 for no limit.
    max_replicas_per_node: int = 0
    # The labels to spread tasks over, in order of priority.
    preferences: tuple[str, ...] = ()
    # The names of the node-local volumes. Templates in them are not yet expanded.
    volumes: tuple[str, ...] = ()
    # The paths that the task bind-mounts with write access.
    folders: tuple[str, ...] = ()
    # The overlay networks that the task joins, if its node supports them.
    networks: tuple[api.NetworkReference, ...] = field(default=(), hash=False)
    # True if the task's ports are published over an overlay network. Placement isn't affected.
    publishes: bool = field(default=False, compare=False)
    # True if the cluster's proxy must reach the task, which needs a router.
    has_domain: bool = False
    # False if the task is on the network "host" or "none", which every node can provide.
    needs_link: bool = False
    # The part of the task that needs a container runtime, such as "commands".
    container_need: str = ""
    # True if a deployer has written the spec, which then must not run as a plain process.
    is_confined: bool = False
    # The node's path of a Docker socket that the task mounts, or "".
    docker_socket: str = ""

    @property
    def takes_room(self) -> bool:
        """True if one task can keep another task off its node."""
        amounts = (self.nano_cpus, self.memory_bytes, self.max_replicas_per_node)
        return any(amounts) or bool(self.generic or self.host_ports)

    def why_runtime_unfit(self, node: api.Node) -> str:
        """Return why the node's runtime can't run the task, or "" if it can."""
        if self.container_need and runs_only_demo(node):
            return f"can't run {self.container_need}, because it has no container runtime"
        if self.is_confined and confines_nothing(node):
            return "can't run a deployer's task, because its runtime process confines nothing"
        return ""

    def why_network_unfit(self, node: api.Node) -> str:
        """Return why the task can't join its networks on this node, or "" if it can."""
        for network in self.networks:
            if reason := _why_not_joinable(network, node):
                return f"can't join network {network.network_name or network.network_id}: {reason}"
        if self.has_domain and (reason := why_no_networks(node)):
            return f"can't serve a domain: {reason}"
        path = node.description.data_path
        if self.needs_link and path.lacks and path.fallback == api.NETWORK_FALLBACK_NONE:
            return f"can't give containers a network: {path.lacks}"
        return ""

    def allows_node(self, node: api.Node) -> bool:
        """Return True if the node meets the constraints and allows the task's host access."""
        return self.meets_constraints(node) and not self.access_missing_on(node)

    def meets_constraints(self, node: api.Node) -> bool:
        return not self.constraints or matches(self.constraints, node)

    def access_missing_on(self, node: api.Node) -> str:
        """Return the host access that the task needs but the node doesn't allow.

        The result is formatted as a value for `swarmd --allow`. It is empty if nothing is missing.
        """
        if not self.host_access:
            return ""
        return missing_access(self.host_access, node.description.engine.allowed)

    def runs_on_platform(self, node: api.Node) -> bool:
        """Return True if the image supports the node's platform."""
        if not self.platforms:
            return True
        os, architecture = _platform_key(node.description.platform)
        suitable = ["", architecture, go_architecture(architecture)]
        # From a multi-platform image, a node takes only the version for its own architecture.
        if len(self.platforms) == 1:
            suitable.append(_32_BIT_ARCHITECTURES.get(architecture, ""))
        return any(
            want_os in ("", os) and want_architecture in suitable
            for want_os, want_architecture in self.platforms
        )


NO_DEMAND = Demand()


def _why_not_joinable(network: api.NetworkReference, node: api.Node) -> str:
    path = node.description.data_path
    if path.lacks and path.fallback == api.NETWORK_FALLBACK_ENGINE_NETWORKS:
        return f"a fixed address needs a router, but {path.lacks}" if network.fixed_address else ""
    may_skip = network.implicit and path.fallback == api.NETWORK_FALLBACK_SKIP_DEFAULT
    return "" if may_skip else why_no_networks(node)


def demand_with_image(view: View, spec: api.ServiceSpec | None) -> Demand:
    """Return a spec's requirements, including the platforms of its image if the cluster has it.

    If the spec names only other platforms, they apply, because their nodes may have an emulator.
    """
    demand = demand_of(spec)
    image = find_image_of(view, spec.task.container) if spec is not None else None
    if image is None:
        return demand
    built_for = tuple(map(_platform_key, platforms_of_image(image)))
    common = tuple(platform for platform in built_for if platform in demand.platforms)
    return replace(demand, platforms=common or demand.platforms or built_for)


def demand_of(spec: api.ServiceSpec | None) -> Demand:
    """Return a spec's scheduling requirements, which are empty if `spec` is None."""
    if spec is None:
        return NO_DEMAND
    reserved, placement = spec.task.resources.reservations, spec.task.placement
    mounts = spec.task.container.mounts
    publishes = bool(ingress_ports(spec.endpoint.ports)) or needs_ingress(spec)
    return Demand(
        nano_cpus=reserved.nano_cpus,
        memory_bytes=reserved.memory_bytes,
        host_ports=_host_ports(spec),
        generic=tuple(amounts_of(reserved).items()),
        constraints=tuple(parse_all(placement.constraints)),
        host_access=needed_access(spec.task),
        platforms=tuple(_platform_key(platform) for platform in placement.platforms),
        max_replicas_per_node=placement.max_replicas_per_node,
        preferences=tuple(
            key for p in placement.preferences if (key := label_key(p.spread_descriptor))
        ),
        networks=tuple(overlay_networks_of(spec.task)),
        publishes=publishes and not predefined_network_of(spec.task),
        has_domain=bool(spec.domains),
        needs_link=not predefined_network_of(spec.task),
        is_confined=spec.confined,
        docker_socket=find_socket(spec),
        container_need=find_container_need(spec.task),
        folders=tuple(writable_sources(mounts, api.MOUNT_TYPE_BIND)),
        volumes=tuple(dict.fromkeys(mount.source for mount in mounts if is_local_volume(mount))),
    )


def amounts_of(resources: api.Resources) -> dict[str, int]:
    """Return the total amount of each kind of generic resource."""
    amounts: dict[str, int] = {}
    for generic in resources.generic:
        amount = generic.count + len(generic.names)
        if amount:
            amounts[generic.kind] = amounts.get(generic.kind, 0) + amount
    return amounts


def names_of(generic: Iterable[api.GenericResource]) -> set[tuple[str, str]]:
    """Return a (kind, name) pair for each named generic resource."""
    return {(resource.kind, name) for resource in generic for name in resource.names}


def spread_value(node: api.Node, descriptor: str) -> str:
    """Return the node's value for a label such as "node.labels.zone", or "" if it is unset."""
    scope, _, label = descriptor.partition(".labels.")
    of_engine = scope == "engine"
    labels = node.description.engine.labels if of_engine else node.spec.annotations.labels
    return labels.get(label, "")


def _host_ports(spec: api.ServiceSpec) -> tuple[tuple[HostPort, str], ...]:
    return tuple(
        ((port.protocol, port.published_port), port.host_ip)
        for port in spec.endpoint.ports
        if port.publish_mode == api.PUBLISH_MODE_HOST and port.published_port
    )


def _platform_key(platform: api.Platform) -> tuple[str, str]:
    architecture = platform.architecture.lower()
    return platform.os.lower(), _ARCHITECTURES.get(architecture, architecture)
