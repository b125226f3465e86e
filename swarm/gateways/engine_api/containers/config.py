"""Convert the body of `POST /containers/create` or `update` to the container's service spec."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from itertools import islice
from pathlib import PurePosixPath

from swarm import api
from swarm.model.containers.security_options import parse_security_options
from swarm.model.docker import json_values as values
from swarm.model.docker.codec import from_json
from swarm.model.docker.container import CONFIG_KEYS, HOST_CONFIG_KEYS
from swarm.model.docker.enum_names import PROTOCOL
from swarm.model.docker.json_values import ApiError, Json
from swarm.model.docker.mounts import parse_tmpfs, parse_volume
from swarm.model.docker.original_settings import (
    load_settings,
    store_original_settings,
    update_settings,
)
from swarm.model.docker.restart import parse_restart
from swarm.model.limits import DURATION_NS_MAX, PORT_MAX, PORTS_PER_SERVICE_MAX
from swarm.model.networks.networks import (
    BRIDGE,
    HOST,
    NONE,
    overlay_networks_of,
    predefined_network_of,
)
from swarm.model.networks.ports import merge_duplicates, parse_port_range, set_address
from swarm.model.quantities import quota_to_nano_cpus
from swarm.model.services.containers import REMOVE_AFTER_NS, new_container_spec
from swarm.model.services.defaults import LOG_DRIVER
from swarm.model.services.placeholders import escape_container
from swarm.model.stacks.stacks import ANONYMOUS_LABEL
from swarm.model.time.durations import NS_PER_SECOND

# These unsupported HostConfig settings protect nothing, so they are ignored with a warning.
_IGNORED = (
    "CpuShares", "CpuRealtimePeriod", "CpuRealtimeRuntime", "BlkioWeight", "BlkioWeightDevice",
    "OomKillDisable", "Annotations", "CpuCount", "CpuPercent", "IOMaximumIOps",
    "IOMaximumBandwidth",
)  # fmt: skip
# Maps each HostConfig mode setting to its supported values.
_MODES = {
    "PidMode": ("", "host"),
    "IpcMode": ("", "private", "shareable", "host"),
    "UsernsMode": ("", "host"),
    "CgroupnsMode": ("", "private"),
    "Runtime": ("", "runc"),
    "Isolation": ("", "default"),
}
_LIMITS = ("NanoCpus", "CpuQuota", "CpuPeriod", "Memory", "MemoryReservation", "MemorySwap")
_NO_NETWORK = ("", "default", BRIDGE)
# A request that sets any other key of HostConfig is refused, because the key may protect something.
_KNOWN = frozenset(map(str.lower, (
    *HOST_CONFIG_KEYS.values(), *_IGNORED, *_MODES, *_LIMITS,
    "AutoRemove", "Binds", "ConsoleSize", "ContainerIDFile", "CpusetCpus", "DeviceRequests",
    "Devices", "Dns", "DnsOptions", "DnsSearch", "ExtraHosts", "Links", "LogConfig",
    "MemorySwappiness", "NetworkMode", "PidsLimit", "PortBindings", "Privileged",
    "PublishAllPorts", "RestartPolicy", "SecurityOpt", "ShmSize", "Tmpfs",
)))  # fmt: skip


def container_spec_from_json(body: Json, image: Json) -> tuple[api.ServiceSpec, list[str]]:
    """Return the service spec for a new, unstarted container, and a list of warnings.

    `image` is the `Config` section of the image's JSON. Raise ApiError or ValueError if a setting
    is invalid or not supported.
    """
    host = values.get_object(body, "HostConfig") or {}
    _check_supported(body, host)
    spec = new_container_spec()
    spec.unstarted = True
    spec.update.parallelism, spec.update.monitor_ns = 1, 0
    spec.task.container.CopyFrom(_parse_container(body, host))
    spec.task.resources.CopyFrom(_parse_resources(host))
    _set_policies(spec, host)
    if not spec.HasField("remove_after_ns"):
        _name_anonymous_volumes(spec.task.container, image)
    endpoints = _endpoints_of(body, host)
    spec.task.networks.extend(network_reference(*item) for item in endpoints.items())
    if links := _parse_links(host):
        # Docker's CLI sends its links here too. Other clients send them only here.
        if not (joined := overlay_networks_of(spec.task)):
            raise ApiError("Links need a network that you created. Add --network.")
        joined[0].links[:] = dict.fromkeys([*joined[0].links, *links])
    warnings = _warn_of_ignored(host)
    # A short request can name millions of ports, so parsing stops at the first one too many.
    ports = list(islice(_parse_ports(body, host, image), PORTS_PER_SERVICE_MAX + 1))
    if len(ports) > PORTS_PER_SERVICE_MAX:
        raise ApiError(f"A container can publish at most {PORTS_PER_SERVICE_MAX} ports.")
    if ports and predefined_network_of(spec.task):
        warnings.append("Published ports are discarded on the networks host and none.")
    else:
        spec.endpoint.ports.extend(merge_duplicates(ports))
    store_original_settings(spec, body)
    return spec, warnings


def update_host_config(spec: api.ServiceSpec, changes: Json) -> list[str]:
    """Apply the body of `POST /containers/{id}/update` to `spec`, and return a list of warnings.

    As in Docker, a setting that is missing or 0 stays as it is. Raise ApiError or ValueError if a
    setting is invalid.
    """
    _reject_unknown(changes)
    if cpuset := values.get_text(changes, "CpusetCpus"):
        spec.task.resources.cpuset = cpuset
    old = _limits_of(spec)
    given = {key: number for key in _LIMITS if (number := values.get_int(changes, key, low=-1))}
    if values.get_value(changes, "PidsLimit") is not None:
        given["PidsLimit"] = max(values.get_int(changes, "PidsLimit", low=-1), 0)
    # NanoCpus and CpuQuota are two ways to write the same limit, so each replaces the other.
    if "NanoCpus" in given:
        given |= {"CpuQuota": 0, "CpuPeriod": 0}
    elif "CpuQuota" in given:
        given["NanoCpus"] = 0
    if (new := old | given) != old:
        _set_limits(spec.task.resources, new)
    policy = values.get_object(changes, "RestartPolicy") or {}
    if values.get_text(policy, "Name"):
        spec.task.restart.CopyFrom(_parse_restart_policy(policy))
        is_restarted = spec.task.restart.condition != api.RESTART_CONDITION_NONE
        if is_restarted and spec.HasField("remove_after_ns"):
            raise ApiError(
                "Restart policy cannot be updated because AutoRemove is enabled for the container"
            )
    update_settings(spec, given, values.get_text(policy, "Name"))
    return _warn_of_ignored(changes)


def _limits_of(spec: api.ServiceSpec) -> dict[str, int]:
    """Return a container's limits under their names in HostConfig."""
    resources, settings = spec.task.resources, load_settings(spec)
    quota_us = values.get_int(settings, "CpuQuota", low=-1)
    memory_bytes, swap_bytes = resources.limits.memory_bytes, resources.swap_bytes
    total_bytes = memory_bytes + swap_bytes if swap_bytes >= 0 else -1
    return {
        "NanoCpus": 0 if quota_us > 0 else resources.limits.nano_cpus,
        "CpuQuota": quota_us,
        "CpuPeriod": values.get_int(settings, "CpuPeriod"),
        "Memory": memory_bytes,
        "MemoryReservation": resources.reservations.memory_bytes,
        "MemorySwap": total_bytes if resources.HasField("swap_bytes") else 0,
        "PidsLimit": max(resources.pids_limit, 0),
    }


def _set_limits(resources: api.ResourceRequirements, host: Json) -> None:
    """Set the limits from HostConfig, and keep the settings that HostConfig doesn't have."""
    parsed = _parse_resources(host)
    resources.limits.CopyFrom(parsed.limits)
    resources.reservations.memory_bytes = parsed.reservations.memory_bytes
    resources.pids_limit = parsed.pids_limit
    if parsed.HasField("swap_bytes"):
        resources.swap_bytes = parsed.swap_bytes


def _reject_unknown(host: Json) -> None:
    values.reject_keys(host, tuple(key for key in host if key.lower() not in _KNOWN))


def _warn_of_ignored(host: Json) -> list[str]:
    ignored = (key for key in _IGNORED if values.get_value(host, key))
    return [f"{key} is not supported, and was ignored." for key in ignored]


def network_reference(network: str, endpoint: Json) -> api.NetworkReference:
    """Parse Docker's `EndpointSettings`, or raise ApiError if they aren't supported."""
    values.reject_keys(endpoint, ("MacAddress", "GwPriority"))
    ipam = values.get_object(endpoint, "IPAMConfig") or {}
    values.reject_keys(ipam, ("IPv6Address", "LinkLocalIPs"))
    fixed_address = values.get_text(ipam, "IPv4Address")
    if fixed_address and network in (*_NO_NETWORK, HOST, NONE):
        raise ApiError("A fixed address needs a network that you created. Add --network.")
    return api.NetworkReference(
        network_id=network,
        aliases=values.get_texts(endpoint, "Aliases"),
        fixed_address=fixed_address,
        links=_parse_links(endpoint),
        driver_options=values.get_map(endpoint, "DriverOpts"),
    )


def _parse_links(source: Json) -> list[str]:
    """Read `Links`. Docker also accepts the form "/name:/container/alias"."""
    return [
        ":".join(part.rpartition("/")[2] for part in link.split(":"))
        for link in values.get_texts(source, "Links")
    ]


def _check_supported(body: Json, host: Json) -> None:
    values.reject_keys(body, ("MacAddress",))
    _reject_unknown(host)
    for key, modes in _MODES.items():
        if (mode := values.get_text(host, key)) not in modes:
            raise ApiError(f"{key} {mode} is not supported")


def _parse_container(body: Json, host: Json) -> api.ContainerSpec:
    as_service = {own: values.get_value(body, key) for own, key in CONFIG_KEYS.items()}
    as_service |= {own: values.get_value(host, key) for own, key in HOST_CONFIG_KEYS.items()}
    container = from_json(
        api.ContainerSpec, as_service | {"Labels": values.get_map(body, "Labels")}
    )
    container.image = values.get_text(body, "Image")
    container.health_is_advisory = True
    _set_command(container, body)
    _set_host_access(container, host)
    _add_mounts(container, body, host)
    if container.hostname and (domain := values.get_text(body, "Domainname")):
        container.hostname += f".{domain}"
    # `attach_first` holds back output until a client attaches. Without a TTY, it also closes stdin
    # when that client disconnects. Docker does that only with StdinOnce, so a container with open
    # stdin and no TTY gets `attach_first` only if StdinOnce is set.
    container.attach_first = values.get_bool(body, "StdinOnce") or (
        values.get_bool(body, "AttachStdout") and (container.tty or not container.open_stdin)
    )
    if values.get_value(body, "StopTimeout") is not None:
        timeout_ns = values.get_int(body, "StopTimeout", low=-1, bits=31) * NS_PER_SECOND
        container.stop_grace_period_ns = timeout_ns if timeout_ns >= 0 else DURATION_NS_MAX
    container.dns.nameservers.extend(values.get_texts(host, "Dns"))
    container.dns.search.extend(values.get_texts(host, "DnsSearch"))
    container.dns.options.extend(values.get_texts(host, "DnsOptions"))
    entries = (text.partition(":") for text in values.get_texts(host, "ExtraHosts"))
    container.hosts.extend(f"{address} {name}" for name, _, address in entries)
    escape_container(container)  # Docker expands placeholders only for services.
    return container


def _set_command(container: api.ContainerSpec, body: Json) -> None:
    entrypoint, arguments = _get_words(body, "Entrypoint"), _get_words(body, "Cmd")
    if values.get_value(body, "Entrypoint") is not None and not any(entrypoint):
        # An empty entrypoint replaces the image's, so the command runs by itself.
        entrypoint, arguments = arguments[:1], arguments[1:]
    container.command.extend(entrypoint)
    container.args.extend(arguments)


def _get_words(body: Json, key: str) -> list[str]:
    """Read a list of strings, which Docker also accepts as one string."""
    value = values.get_value(body, key)
    return [value] if isinstance(value, str) else values.get_texts(body, key)


def _set_host_access(container: api.ContainerSpec, host: Json) -> None:
    container.privileged = values.get_bool(host, "Privileged")
    container.host_pid = values.get_text(host, "PidMode") == "host"
    container.host_ipc = values.get_text(host, "IpcMode") == "host"
    container.devices.extend(from_json(api.Device, d) for d in values.get_objects(host, "Devices"))
    for request in values.get_objects(host, "DeviceRequests"):
        # Docker's API accepts several alternative capability lists, but its clients send only one.
        first, *others = values.get_list(request, "Capabilities") or [None]
        if others:
            raise ApiError("alternative Capabilities of a device request are not supported")
        flat = request | {values.match_key(request, "Capabilities"): first}
        container.device_requests.append(from_json(api.DeviceRequest, flat))
    if options := values.get_texts(host, "SecurityOpt"):
        container.privileges.CopyFrom(parse_security_options(options))


def _add_mounts(container: api.ContainerSpec, body: Json, host: Json) -> None:
    mounts = container.mounts
    mounts.extend(map(parse_volume, values.get_texts(host, "Binds")))
    tmpfs = values.get_map(host, "Tmpfs")
    if shared_bytes := values.get_int(host, "ShmSize"):
        tmpfs.setdefault("/dev/shm", f"mode=1777,size={shared_bytes}")  # noqa: S108
    mounts.extend(parse_tmpfs(f"{target}:{options}") for target, options in tmpfs.items())
    taken = {mount.target for mount in mounts}
    for target in values.get_object(body, "Volumes") or ():
        if target not in taken:
            mounts.add(type=api.MOUNT_TYPE_VOLUME, target=target)


def _name_anonymous_volumes(container: api.ContainerSpec, image: Json) -> None:
    """Give anonymous volumes random names, so that they outlive the container.

    This includes the volumes that the image declares. An unnamed volume would be deleted with its
    service. That would break Compose, which recreates a container by mounting the old container's
    volumes by name and then removing the old container.
    """
    taken = {PurePosixPath(mount.target) for mount in container.mounts}
    declared = (PurePosixPath("/", path) for path in values.get_object(image, "Volumes") or ())
    for target in dict.fromkeys(declared):
        if target not in taken:
            container.mounts.add(type=api.MOUNT_TYPE_VOLUME, target=str(target))
    for mount in container.mounts:
        if mount.type == api.MOUNT_TYPE_VOLUME and not mount.source:
            mount.source = secrets.token_hex(32)
            mount.volume_labels[ANONYMOUS_LABEL] = ""


def _parse_resources(host: Json) -> api.ResourceRequirements:
    quota_us = values.get_int(host, "CpuQuota", low=-1, bits=32)
    by_quota = quota_to_nano_cpus(quota_us, values.get_int(host, "CpuPeriod"))
    resources = api.ResourceRequirements(
        limits=api.Resources(
            nano_cpus=values.get_int(host, "NanoCpus") or by_quota,
            memory_bytes=values.get_int(host, "Memory"),
        ),
        reservations=api.Resources(memory_bytes=values.get_int(host, "MemoryReservation")),
        pids_limit=max(values.get_int(host, "PidsLimit", low=-1), 0),
        cpuset=values.get_text(host, "CpusetCpus"),
    )
    memory_bytes = resources.limits.memory_bytes
    total_bytes = values.get_int(host, "MemorySwap", -1)
    if total_bytes > 0 and not 0 < memory_bytes <= total_bytes:
        raise ApiError("The limit on memory and swap can't be below the memory limit. Set both.")
    if total_bytes and memory_bytes:
        resources.swap_bytes = total_bytes - memory_bytes if total_bytes > 0 else -1
    if values.get_value(host, "MemorySwappiness") not in (None, -1):
        resources.memory_swappiness = values.get_int(host, "MemorySwappiness")
    return resources


def _parse_restart_policy(policy: Json) -> api.RestartPolicy:
    parsed = parse_restart(values.get_text(policy, "Name") or "no")
    parsed.max_attempts = values.get_int(policy, "MaximumRetryCount")
    return parsed


def _set_policies(spec: api.ServiceSpec, host: Json) -> None:
    """Copy the restart policy, auto-remove flag and log driver from HostConfig to the spec."""
    policy = values.get_object(host, "RestartPolicy") or {}
    spec.task.restart.CopyFrom(_parse_restart_policy(policy))
    if values.get_bool(host, "AutoRemove"):
        if spec.task.restart.condition != api.RESTART_CONDITION_NONE:
            raise ApiError("can't create 'AutoRemove' container with restart policy")
        spec.remove_after_ns = REMOVE_AFTER_NS if spec.task.container.attach_first else 0
    log = values.get_object(host, "LogConfig") or {}
    name, options = values.get_text(log, "Type"), values.get_map(log, "Config")
    if name or options:
        spec.task.log_driver.CopyFrom(api.LogDriver(name=name or LOG_DRIVER, options=options))


def _endpoints_of(body: Json, host: Json) -> dict[str, Json]:
    """Map each network that the container joins to its `EndpointSettings`."""
    mode = (
        NONE if values.get_bool(body, "NetworkDisabled") else values.get_text(host, "NetworkMode")
    )
    if mode.startswith("container:"):
        raise ApiError("A container can't share another's network. Put both on the same network.")
    networking = values.get_object(body, "NetworkingConfig") or {}
    named = values.get_object(networking, "EndpointsConfig") or {}
    endpoints = {name: values.get_object(named, name) or {} for name in named}
    for name in _NO_NETWORK:
        network_reference(name, endpoints.pop(name, {}))
    if mode in (HOST, NONE):
        network_reference(mode, endpoints.get(mode, {}))
        return {mode: {}}
    # NetworkMode and EndpointsConfig may refer to the same network, one by id and one by name. To
    # avoid joining it twice, use NetworkMode only if there are no endpoints.
    return endpoints or ({} if mode in _NO_NETWORK else {mode: {}})


def _parse_ports(body: Json, host: Json, image: Json) -> Iterator[api.PortConfig]:
    named = values.get_object(host, "PortBindings") or {}
    bindings = {port: values.get_objects(named, port) for port in named}
    if values.get_bool(host, "PublishAllPorts"):
        for source in (body, image):
            for port in values.get_object(source, "ExposedPorts") or ():
                bindings[port] = bindings.get(port) or [{}]
    for port, addresses in bindings.items():
        target, _, protocol = port.partition("/")
        for address in addresses:
            for published in _parse_host_ports(values.get_text(address, "HostPort") or "0"):
                config = api.PortConfig(
                    target_port=_parse_port(target),
                    protocol=PROTOCOL.value_of(protocol or "tcp"),
                    published_port=published,
                    publish_mode=api.PUBLISH_MODE_INGRESS,
                )
                set_address(config, values.get_text(address, "HostIp"))
                yield config


def _parse_host_ports(text: str) -> range:
    if numbers := parse_port_range(text):
        return numbers
    raise ApiError(f"invalid port '{text}': it must be a number or a range, up to {PORT_MAX}")


def _parse_port(text: str) -> int:
    if not (text.isascii() and text.isdigit()):
        raise ApiError(f"invalid port '{text}': it must be one number")
    return int(text)
