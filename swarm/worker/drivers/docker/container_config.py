"""Builds the request body of Docker's `POST /containers/create` for a task."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from copy import deepcopy
from typing import Any

from swarm import api
from swarm.model.containers.devices import is_cdi_name
from swarm.model.containers.security_options import format_security_options
from swarm.model.docker.codec import to_json
from swarm.model.docker.container import CONFIG_KEYS, HOST_CONFIG_KEYS, rename_keys
from swarm.model.networks.networks import HOST
from swarm.model.services import defaults
from swarm.model.time.durations import NS_PER_SECOND
from swarm.model.volumes import format_tmpfs_options, is_named_volume
from swarm.worker.drivers.oom_score import oom_score_of
from swarm.worker.drivers.task_files import MountedFile
from swarm.worker.runtime.driver import CLUSTER_LABEL, NODE_LABEL, TASK_LABEL, Identity, TaskRun

# This label records which of a container's IP addresses receives traffic for published ports.
ADDRESS_LABEL = "swarm.task.address"
# This label lists a task's ports, because Podman reports exposed ports only on its own networks.
PORTS_LABEL = "swarm.task.ports"
# The names of the volumes that the container can write to, separated by spaces.
VOLUMES_LABEL = "swarm.written-volumes"
# This label holds `TaskRun.files_id`.
FILES_LABEL = "swarm.task.files"


def container_config(
    run: TaskRun, identity: Identity, files: Sequence[MountedFile], image: str
) -> dict[str, Any]:
    """Return Docker's container configuration for a task, including its ownership labels."""
    spec = deepcopy(run.container)
    del spec.mounts[:]
    spec.mounts.extend(
        mount
        for mount in run.container.mounts
        if not (_is_short_bind(mount) or _is_short_tmpfs(mount))
    )
    for mount in spec.mounts:
        _complete_mount(mount, identity)
    for path, target in files:
        spec.mounts.add(type=api.MOUNT_TYPE_BIND, source=str(path), target=target, read_only=True)
    if run.container_id and run.predefined_network != HOST:
        spec.hostname = run.hostname
    spec_json = to_json(spec)
    ports = [f"{port.target}/{port.protocol}" for port in run.ports]
    return rename_keys(spec_json, CONFIG_KEYS) | {
        "Image": image,
        "Entrypoint": list(spec.command) or None,
        "Cmd": list(spec.args) or None,
        "Labels": {
            **spec.labels,
            CLUSTER_LABEL: identity.cluster_id,
            NODE_LABEL: identity.node_id,
            TASK_LABEL: run.task_id,
            # Our labels are set even if they are empty, or the image's labels would fill them in.
            ADDRESS_LABEL: run.address if run.networks else "",
            PORTS_LABEL: " ".join(ports),
            FILES_LABEL: run.files_id,
        },
        "StdinOnce": spec.open_stdin and spec.attach_first,
        # Store `attach_first` in Docker, so that a restarted agent still knows to expect a client.
        "AttachStdout": spec.attach_first,
        "StopTimeout": -(-spec.stop_grace_period_ns // NS_PER_SECOND),
        "ExposedPorts": {port: {} for port in ports},
        "HostConfig": rename_keys(spec_json, HOST_CONFIG_KEYS) | _host_config(run),
    }


def _host_config(run: TaskRun) -> dict[str, Any]:
    resources, dns, log = run.resources, run.container.dns, run.log_driver
    optional = {
        "NanoCpus": resources.limits.nano_cpus,
        "CpusetCpus": resources.cpuset,
        "Memory": resources.limits.memory_bytes,
        "MemoryReservation": resources.reservations.memory_bytes,
        "MemorySwap": run.memory_and_swap_bytes,
        "OomScoreAdj": oom_score_of(run),
        "PidsLimit": resources.pids_limit,
        "ExtraHosts": [f"{name}:{address}" for name, address in run.host_entries],
        "NetworkMode": run.predefined_network,
        "Privileged": run.container.privileged,
        "PidMode": "host" if run.container.host_pid else "",
        "IpcMode": "host" if run.container.host_ipc else "",
        "SecurityOpt": format_security_options(run.container.privileges),
        "Devices": [_device_to_json(d) for d in run.container.devices if not is_cdi_name(d.source)],
        "DeviceRequests": _device_requests(run.container),
        "Binds": [_format_bind(mount) for mount in run.container.mounts if _is_short_bind(mount)],
        "Tmpfs": {
            mount.target: format_tmpfs_options(mount)
            for mount in filter(_is_short_tmpfs, run.container.mounts)
        },
        "Dns": list(dns.nameservers),
        "DnsSearch": list(dns.search),
        # For tasks on our networks, drop the `ndots` DNS option. It would stop Docker's resolver
        # from forwarding short names such as "web" to the node's DNS server.
        "DnsOptions": [o for o in dns.options if not (run.networks and o.startswith("ndots:"))],
    }
    config: dict[str, Any] = {"AutoRemove": False, "RestartPolicy": {"Name": ""}}
    config.update({key: value for key, value in optional.items() if value})
    if resources.HasField("memory_swappiness"):
        config["MemorySwappiness"] = resources.memory_swappiness
    if log.name or log.options:
        config["LogConfig"] = {"Type": log.name, "Config": dict(log.options)}
    return config


def limit_log(wanted: api.LogDriver, default: Mapping[str, Any]) -> dict[str, Any]:
    """Return the part of a HostConfig that limits a log which would otherwise grow forever.

    `default` is the LogConfig that Docker's own settings give to a container.
    """
    driver = wanted.name or default.get("Type")
    inherited = default.get("Config") if driver == default.get("Type") else None
    options: dict[str, str] = {**(inherited or {}), **wanted.options}
    if driver != "json-file" or "max-size" in options:
        return {}
    limits = {"max-size": str(defaults.LOG_BYTES_MAX), "max-file": str(defaults.LOG_FILES_MAX)}
    return {"LogConfig": {"Type": driver, "Config": limits | options}}


def _device_to_json(device: api.Device) -> dict[str, Any]:
    unset = {"PathInContainer": device.source, "CgroupPermissions": "rwm"}
    return unset | to_json(device)


def _device_requests(container: api.ContainerSpec) -> list[dict[str, Any]]:
    # Docker expects `Capabilities` as a list of lists, meaning an OR of ANDs.
    requests = [
        to_json(request) | {"Capabilities": [list(request.capabilities)]}
        for request in container.device_requests
    ]
    if names := [device.source for device in container.devices if is_cdi_name(device.source)]:
        requests.append({"Driver": "cdi", "DeviceIDs": names})
    return requests


def _is_short_bind(mount: api.Mount) -> bool:
    """Return True if a bind mount should be passed to Docker in `Binds` instead of `Mounts`.

    With `Binds`, all Docker versions create a missing source folder. `Mounts` supports that only
    since Docker 23. However, `Binds` can't express paths that contain a colon.
    """
    is_created = mount.type == api.MOUNT_TYPE_BIND and mount.bind_create_source
    return is_created and ":" not in mount.source + mount.target


def _is_short_tmpfs(mount: api.Mount) -> bool:
    """Return True if a tmpfs should be passed to Docker in `Tmpfs` instead of `Mounts`.

    `Mounts` takes no options before API version 1.46, and only "exec" and "noexec" in that version.
    """
    return mount.type == api.MOUNT_TYPE_TMPFS and bool(mount.tmpfs_options)


def _format_bind(mount: api.Mount) -> str:
    options = filter(None, ("ro" if mount.read_only else "rw", mount.bind_propagation))
    return f"{mount.source}:{mount.target}:{','.join(options)}"


def _complete_mount(mount: api.Mount, identity: Identity) -> None:
    """Fill in a mount's defaults, and label a named volume as belonging to this cluster."""
    if is_named_volume(mount):
        mount.volume_labels[CLUSTER_LABEL] = identity.cluster_id
    if mount.type != api.MOUNT_TYPE_BIND:
        mount.bind_create_source = False  # Docker refuses this, so we create subpaths ourselves.
    if mount.volume_options:
        mount.volume_driver = mount.volume_driver or "local"
    if mount.type == api.MOUNT_TYPE_TMPFS:
        mount.tmpfs_mode = mount.tmpfs_mode or defaults.TMPFS_MODE
