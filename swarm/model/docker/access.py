"""The three sockets on which a node serves Docker's API, and how much each of them allows."""

from enum import StrEnum


class Access(StrEnum):
    """What the clients of a socket may do. Each value is the socket's name without ".sock"."""

    FULL = "docker"
    # Clients can read the fields that `public_fields.py` lists.
    READ = "docker-read"
    # Clients can also manage the configs that `certificate_configs.py` describes.
    CERTIFICATES = "docker-certificates"

    @property
    def file_name(self) -> str:
        return f"{self}.sock"


ACCESS_BY_MOUNT_SOURCE = {
    f"{run}/{path}": access
    for run in ("/var/run", "/run")
    for path, access in [
        (Access.FULL.file_name, Access.FULL),
        *((f"swarm/{access.file_name}", access) for access in Access),
    ]
}
