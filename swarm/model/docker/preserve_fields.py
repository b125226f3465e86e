"""Preserves our own spec fields when a Docker client updates an object.

Docker clients read a spec, modify it and send it back, dropping any fields they don't recognize.
Without this module, a command like `docker service scale` would erase those fields.
"""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from itertools import product
from typing import cast

from google.protobuf.message import Message

from swarm import api
from swarm.model.docker.cluster import cluster_spec_to_json
from swarm.model.docker.codec import from_json
from swarm.model.docker.json_values import Json, match_key

# These fields belong to newer Engine API versions, so only some clients send them.
_NEWER_RESOURCE_FIELDS = ("swap_bytes", "memory_swappiness")
_NEWER_CONTAINER_FIELDS = ("oom_score_adj",)


def preserve_service_fields(spec: api.ServiceSpec, current: api.ServiceSpec) -> None:
    """Restore the fields that a Docker client dropped, copying them from `current` to `spec`."""
    for joined, known in product(spec.task.networks, current.task.networks):
        if joined.network_id in (known.network_id, known.network_name):
            joined.network_name, joined.implicit = known.network_name, known.implicit
            joined.fixed_address = known.fixed_address
            joined.links[:], joined.internal = known.links, known.internal
    if not current.HasField("endpoint") and spec.endpoint == api.EndpointSpec():
        # The client only echoed the empty EndpointSpec that we add to responses, so ignore it.
        spec.ClearField("endpoint")
    spec.confined, spec.isolated = current.confined, current.isolated
    spec.data_from = current.data_from
    spec.domains.extend(current.domains)
    spec.unserved_domains.extend(current.unserved_domains)
    spec.aliases.extend(current.aliases)
    spec.depends_on.extend(current.depends_on)
    _copy_unset(spec, current, ("remove_after_ns",))
    _copy_unset(spec.task.resources, current.task.resources, _NEWER_RESOURCE_FIELDS)
    if cpuset := spec.task.resources.cpuset or current.task.resources.cpuset:
        spec.task.resources.cpuset = cpuset
    container, before = spec.task.container, current.task.container
    _copy_unset(container, before, _NEWER_CONTAINER_FIELDS)
    container.attach_first = before.attach_first
    container.health_is_advisory, spec.unstarted = before.health_is_advisory, current.unstarted
    _preserve_host_access(container, before)
    _preserve_mount_options(container.mounts, before.mounts)
    _preserve_port_addresses(spec.endpoint.ports, current.endpoint.ports)
    # Docker's clients append ":latest" to untagged images. Undo that to avoid restarting tasks.
    if container.image == f"{before.image}:latest":
        container.image = before.image


def preserve_node_fields(spec: api.NodeSpec, current: api.NodeSpec) -> None:
    """Keep a rolling drain's settings if the updated node is still being drained."""
    if spec.availability == api.NODE_AVAILABILITY_DRAIN and current.HasField("drain"):
        spec.drain.CopyFrom(current.drain)


def merge_cluster_spec(changes: Json, current: api.ClusterSpec) -> api.ClusterSpec:
    """Return the current spec with the changes in a client's partial cluster spec."""
    whole = cluster_spec_to_json(current)
    for key, value in changes.items():
        name = match_key(whole, key)
        if name != "Labels" and isinstance(value, dict) and isinstance(whole.get(name), dict):
            section = cast("Json", value)
            whole[name] |= {match_key(whole[name], k): v for k, v in section.items()}
        elif value is not None:
            whole[name] = value
    spec = from_json(api.ClusterSpec, whole)
    _copy_unset(spec, current, ("rebalance_after_ns",))
    spec.failover = spec.failover or current.failover
    return spec


def _preserve_host_access(container: api.ContainerSpec, before: api.ContainerSpec) -> None:
    container.privileged |= before.privileged
    container.host_pid |= before.host_pid
    container.host_ipc |= before.host_ipc
    if not container.devices:
        container.devices.extend(before.devices)
    if not container.device_requests:
        container.device_requests.extend(before.device_requests)
    privileges, profile = container.privileges, before.privileges.apparmor_profile
    if profile and not (privileges.apparmor_mode or privileges.apparmor_profile):
        privileges.apparmor_profile = profile
    created = {(old.source, old.target) for old in before.mounts if old.bind_create_source}
    for mount in container.mounts:
        mount.bind_create_source |= (mount.source, mount.target) in created


def _preserve_mount_options(mounts: Sequence[api.Mount], before: Sequence[api.Mount]) -> None:
    """Restore the options of unchanged mounts, which clients before API version 1.46 drop.

    Otherwise an update would mount a whole volume instead of its subpath.
    """
    old_by_target = {old.target: old for old in before}
    for mount in mounts:
        old = old_by_target.get(mount.target)
        if old and _without_newer_options(old) == _without_newer_options(mount):
            mount.tmpfs_options[:] = list(mount.tmpfs_options or old.tmpfs_options)
            mount.volume_subpath = mount.volume_subpath or old.volume_subpath


def _without_newer_options(mount: api.Mount) -> api.Mount:
    older = deepcopy(mount)
    older.ClearField("tmpfs_options")
    older.ClearField("volume_subpath")
    return older


def _preserve_port_addresses(
    ports: Sequence[api.PortConfig], before: Sequence[api.PortConfig]
) -> None:
    """Restore each port's address and its mark `open`, which Docker's clients drop.

    Otherwise an update would publish the port on all of the node's addresses.
    """
    unmatched: dict[tuple[int, int, int], list[api.PortConfig]] = {}
    for port in before:
        unmatched.setdefault(_identify_port(port), []).append(port)
    for port in ports:
        if not port.host_ip and (same := unmatched.get(_identify_port(port))):
            old = same.pop(0)
            port.host_ip, port.ipv4_only = old.host_ip, old.ipv4_only
            port.open = old.open


def _identify_port(port: api.PortConfig) -> tuple[int, int, int]:
    return port.protocol, port.target_port, port.published_port


def _copy_unset(message: Message, current: Message, names: tuple[str, ...]) -> None:
    for name in names:
        if current.HasField(name) and not message.HasField(name):
            setattr(message, name, getattr(current, name))
