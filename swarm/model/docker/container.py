"""Builds the JSON for `docker container inspect`, including .Config and .HostConfig.

All values come from the service spec, so defaults from the image are not included.
"""

from __future__ import annotations

from swarm import api
from swarm.model.docker.enum_names import MOUNT_TYPE, PROTOCOL
from swarm.model.docker.json_values import Json, map_to_json, rfc3339_nano
from swarm.model.networks import predefined_network_of


def engine_json(view: api.ServiceView) -> Json:
    """Return Docker's container JSON for a container created by `swarmctl run`."""
    spec, container = view.spec.task, view.spec.task.container
    limits = spec.resources.limits
    return {
        "Id": view.service.id,
        "Created": rfc3339_nano(view.service.meta.created_at_ns),
        "Name": f"/{view.service.name}",
        "Config": {
            "Hostname": container.hostname,
            "User": container.user,
            "Tty": container.tty,
            "OpenStdin": container.open_stdin,
            "Env": list(container.env),
            "Cmd": list(container.args) or None,
            "Image": container.image.partition("@")[0],
            "WorkingDir": container.dir,
            "Entrypoint": list(container.command) or None,
            "Labels": map_to_json(container.labels),
        },
        "HostConfig": {
            "NetworkMode": predefined_network_of(spec) or "default",
            "RestartPolicy": _restart_to_json(spec.restart),
            "Memory": limits.memory_bytes,
            "NanoCpus": limits.nano_cpus,
            "ReadonlyRootfs": container.read_only,
        },
        "Mounts": [_mount_to_json(mount) for mount in container.mounts],
        "NetworkSettings": {"Ports": published_ports(view), "Networks": {}},
    }


def published_ports(view: api.ServiceView) -> dict[str, list[dict[str, str]]]:
    """Map each container port, such as "80/tcp", to its published host addresses."""
    found: dict[str, list[dict[str, str]]] = {}
    for port in view.service.ports:
        target = f"{port.target_port}/{PROTOCOL.name_of(port.protocol)}"
        address = {"HostIp": "0.0.0.0", "HostPort": str(port.published_port)}  # noqa: S104
        found.setdefault(target, []).append(address)
    return found


def _restart_to_json(policy: api.RestartPolicy) -> Json:
    names = {api.RESTART_CONDITION_NONE: "no", api.RESTART_CONDITION_ON_FAILURE: "on-failure"}
    return {"Name": names.get(policy.condition, "always"), "MaximumRetryCount": policy.max_attempts}


def _mount_to_json(mount: api.Mount) -> Json:
    return {
        "Type": MOUNT_TYPE.name_of(mount.type),
        "Name": mount.source if mount.type == api.MOUNT_TYPE_VOLUME else "",
        "Source": mount.source,
        "Destination": mount.target,
        "RW": not mount.read_only,
    }
