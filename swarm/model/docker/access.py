"""The sockets on which a node serves Docker's API, and how much each of them allows."""

from enum import StrEnum

from swarm import api
from swarm.model.volumes import clean_path


class Access(StrEnum):
    """What the clients of a socket may do. Each value is the socket's name without ".sock"."""

    FULL = "docker"
    # Clients can read the fields that `public_fields.py` lists.
    READ = "docker-read"
    # Clients can also read all logs.
    LOGS = "docker-logs"
    # Instead of logs, clients can list the domains, and manage the configs of
    # `certificate_configs.py`.
    CERTIFICATES = "docker-certificates"

    @property
    def file_name(self) -> str:
        return f"{self}.sock"


_ACCESS_BY_MOUNT_SOURCE = {
    f"{run}/{path}": access
    for run in ("/var/run", "/run")
    for path, access in [
        (Access.FULL.file_name, Access.FULL),
        *((f"swarm/{access.file_name}", access) for access in Access),
    ]
}


def access_of(mount: api.Mount) -> Access | None:
    """Return the access of the Docker socket that is mounted, or None for any other mount."""
    if mount.type != api.MOUNT_TYPE_BIND:
        return None
    return _ACCESS_BY_MOUNT_SOURCE.get(clean_path(mount.source))


def find_socket(spec: api.ServiceSpec) -> str:
    """Return the node's path of the first Docker socket that a service mounts, or ""."""
    return next((mount.source for mount in spec.task.container.mounts if access_of(mount)), "")
