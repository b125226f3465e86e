"""Convert containers to the JSON of `docker inspect` and `docker ps`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from swarm import api
from swarm.model.containers.security_options import format_security_options
from swarm.model.docker.codec import to_json
from swarm.model.docker.enum_names import MOUNT_TYPE, PROTOCOL
from swarm.model.docker.json_values import Json, map_to_json, rfc3339_nano
from swarm.model.docker.network import endpoints_to_json
from swarm.model.docker.original_settings import original_image, restore_original_settings
from swarm.model.networks.networks import BRIDGE, predefined_network_of
from swarm.model.networks.ports import EVERY_IPV4_ADDRESS, address_of
from swarm.model.services.containers import Container
from swarm.model.services.defaults import LOG_DRIVER
from swarm.model.time.durations import NS_PER_SECOND

_NEVER = "0001-01-01T00:00:00Z"

# Docker names some settings differently for services and for containers. These tables map the
# service's names to the container's.
CONFIG_KEYS: Mapping[str, str] = {
    "Env": "Env",
    "Dir": "WorkingDir",
    "User": "User",
    "Hostname": "Hostname",
    "TTY": "Tty",
    "OpenStdin": "OpenStdin",
    "StopSignal": "StopSignal",
    "Healthcheck": "Healthcheck",
}
HOST_CONFIG_KEYS: Mapping[str, str] = {
    "Init": "Init",
    "ReadOnly": "ReadonlyRootfs",
    "Mounts": "Mounts",
    "Ulimits": "Ulimits",
    "Sysctls": "Sysctls",
    "CapabilityAdd": "CapAdd",
    "CapabilityDrop": "CapDrop",
    "Groups": "GroupAdd",
    "OomScoreAdj": "OomScoreAdj",
}


def rename_keys(source: Json, names: Mapping[str, str]) -> Json:
    return {new: source[old] for old, new in names.items() if old in source}


def container_to_json(container: Container, image: Json | None = None) -> Json:
    """Return the JSON of `docker inspect`. `image` is the image's JSON, if the cluster has it."""
    image = image or {}
    config = _config_to_json(container, image.get("Config") or {})
    path, *arguments = [*(config["Entrypoint"] or ()), *(config["Cmd"] or ())] or [""]
    if not image:
        path, *arguments = container.command or [""]
    ports, networks = port_bindings(container.ports), _networks_to_json(container)
    shown: Json = {
        "Id": container.id,
        "Created": rfc3339_nano(container.service.meta.created_at_ns),
        "Path": path,
        "Args": arguments,
        "State": _state_to_json(container),
        "Image": image.get("Id", ""),
        "Name": f"/{container.docker_name}",
        "RestartCount": len(container.task.task.restarts_at_ns) if container.task else 0,
        "Platform": "linux",
        "Config": config,
        "HostConfig": _host_config_to_json(container.spec),
        "Mounts": [_mount_to_json(mount) for mount in container.spec.task.container.mounts],
        "NetworkSettings": {
            "Ports": dict.fromkeys(config["ExposedPorts"] if container.state == "running" else ())
            | ports,
            "IPAddress": networks[BRIDGE]["IPAddress"] if BRIDGE in networks else "",
            "Networks": networks,
        },
    }
    restore_original_settings(shown, container.spec)
    return shown


def container_summary(container: Container, image_id: str, now_ns: int) -> Json:
    """Return a container's entry in the list of `docker ps`."""
    spec = container.spec.task
    health = {"Status": container.health, "FailingStreak": 0}
    return {
        "Id": container.id,
        "Names": [f"/{container.docker_name}"],
        "Image": original_image(container.spec),
        "ImageID": image_id,
        "Command": " ".join(container.command),
        "Created": container.service.meta.created_at_ns // NS_PER_SECOND,
        "Ports": [
            {
                "IP": port.host_ip or EVERY_IPV4_ADDRESS,
                "PrivatePort": port.target_port,
                "PublicPort": port.published_port,
                "Type": PROTOCOL.name_of(port.protocol),
            }
            for port in container.ports
        ],
        "Labels": map_to_json(container.labels),
        "State": container.state,
        "Status": container.describe_status(now_ns),
        "Health": health,
        "HostConfig": {"NetworkMode": _network_mode(spec)},
        "NetworkSettings": {"Networks": _networks_to_json(container)},
        "Mounts": [_mount_to_json(mount) for mount in spec.container.mounts],
    }


def port_bindings(
    ports: Iterable[api.PortConfig], every_address: str = EVERY_IPV4_ADDRESS
) -> dict[str, list[dict[str, str]]]:
    """Map each container port, such as "80/tcp", to its published host addresses."""
    found: dict[str, list[dict[str, str]]] = {}
    for port in ports:
        target = f"{port.target_port}/{PROTOCOL.name_of(port.protocol)}"
        number = str(port.published_port or "")
        address = {"HostIp": address_of(port) or every_address, "HostPort": number}
        found.setdefault(target, []).append(address)
    return found


def _state_to_json(container: Container) -> Json:
    state, status = container.state, container.status
    started_ns = container.task.task.running_at_ns if container.task else 0
    if not started_ns and status.HasField("container"):
        started_ns = status.timestamp_ns
    has_exit_code = status.container.HasField("exit_code")
    error = status.err or container.service.start_error
    shown: Json = {
        "Status": state,
        "Running": state == "running",
        "Paused": False,
        "Restarting": state == "restarting",
        "OOMKilled": status.cause == api.TASK_CAUSE_OUT_OF_MEMORY,
        "Dead": state == "dead",
        "Pid": status.container.pid if state == "running" else 0,
        "ExitCode": container.exit_code,
        "Error": "" if has_exit_code and status.container.container_id else error,
        "StartedAt": rfc3339_nano(started_ns) if started_ns else _NEVER,
        "FinishedAt": rfc3339_nano(status.timestamp_ns) if state == "exited" else _NEVER,
    }
    if container.health != "none":
        shown["Health"] = {"Status": container.health, "FailingStreak": 0, "Log": []}
    return shown


def _config_to_json(container: Container, image: Json) -> Json:
    """Return the container's `Config`. As in Docker, unset fields take the image's values."""
    spec = container.spec.task.container
    variables = (entry.partition("=") for entry in (*(image.get("Env") or ()), *spec.env))
    env = {name: f"{name}={value}" if equals else "" for name, equals, value in variables}
    exposed = [*(image.get("ExposedPorts") or ()), *port_bindings(container.spec.endpoint.ports)]
    defaults = {"User": "", "WorkingDir": "", "Tty": False, "OpenStdin": False, "Volumes": None}
    return defaults | image | rename_keys(to_json(spec), CONFIG_KEYS) | {
        "Hostname": spec.hostname or container.own_id,
        "Domainname": "",
        "AttachStdin": spec.attach_first and spec.open_stdin,
        "AttachStdout": spec.attach_first,
        "AttachStderr": spec.attach_first,
        "StdinOnce": spec.attach_first and spec.open_stdin,
        "ExposedPorts": {port: {} for port in exposed},
        "Env": list(filter(None, env.values())),
        "Cmd": list(spec.args) or (None if spec.command else image.get("Cmd")),
        "Image": spec.image.partition("@")[0],
        "Entrypoint": list(spec.command) or image.get("Entrypoint"),
        "Labels": map_to_json(container.labels),
        "StopTimeout": spec.stop_grace_period_ns // NS_PER_SECOND,
    }  # fmt: skip


def _host_config_to_json(service: api.ServiceSpec) -> Json:
    task, spec = service.task, service.task.container
    entries = map(str.split, spec.hosts)
    return {"ReadonlyRootfs": False} | rename_keys(to_json(spec), HOST_CONFIG_KEYS) | {
        "NetworkMode": _network_mode(task),
        "PortBindings": port_bindings(service.endpoint.ports, ""),
        "RestartPolicy": _restart_to_json(task.restart),
        "AutoRemove": service.HasField("remove_after_ns"),
        "LogConfig": {
            "Type": task.log_driver.name or LOG_DRIVER,
            "Config": map_to_json(task.log_driver.options),
        },
        "Dns": list(spec.dns.nameservers),
        "DnsOptions": list(spec.dns.options),
        "DnsSearch": list(spec.dns.search),
        "ExtraHosts": [f"{name}:{ip}" for ip, *names in entries for name in names] or None,
        "Privileged": spec.privileged,
        "PidMode": "host" if spec.host_pid else "",
        "IpcMode": "host" if spec.host_ipc else "private",
        "Devices": [to_json(device) for device in spec.devices],
        "SecurityOpt": format_security_options(spec.privileges) or None,
        "Memory": task.resources.limits.memory_bytes,
        "MemoryReservation": task.resources.reservations.memory_bytes,
        "NanoCpus": task.resources.limits.nano_cpus,
        "CpusetCpus": task.resources.cpuset,
        "PidsLimit": task.resources.pids_limit or None,
    }  # fmt: skip


def _network_mode(task: api.TaskSpec) -> str:
    first = next((network.network_name for network in task.networks), "default")
    return predefined_network_of(task) or first


def _networks_to_json(container: Container) -> Json:
    running = container.task if container.state == "running" else None
    return endpoints_to_json(running or api.TaskView(spec=container.spec))


def _restart_to_json(policy: api.RestartPolicy) -> Json:
    names = {api.RESTART_CONDITION_NONE: "no", api.RESTART_CONDITION_ON_FAILURE: "on-failure"}
    return {"Name": names.get(policy.condition, "always"), "MaximumRetryCount": policy.max_attempts}


def _mount_to_json(mount: api.Mount) -> Json:
    shown: Json = {
        "Type": MOUNT_TYPE.name_of(mount.type),
        "Source": mount.source,
        "Destination": mount.target,
        "Mode": "ro" if mount.read_only else "",
        "RW": not mount.read_only,
        "Propagation": mount.bind_propagation,
    }
    if mount.type == api.MOUNT_TYPE_VOLUME:
        shown |= {"Name": mount.source, "Driver": mount.volume_driver or "local"}
    return shown
