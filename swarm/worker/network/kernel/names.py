"""The names of everything that a router leaves on its machine."""

from dataclasses import dataclass
from pathlib import Path

# /run is in memory. A reboot empties it, and removes the routers too.
ROUTER_FILES = Path("/run/swarm-routers")


@dataclass(frozen=True, slots=True)
class RouterNames:
    """Names that follow from a cluster's id and from a node's `facts.router_mark`."""

    cluster_id: str
    mark: str

    @property
    def namespace(self) -> str:
        return f"swarm-{self.mark}"

    @property
    def lan_namespace(self) -> str:
        """The namespace with the bridge between the cluster's routers on this machine."""
        return f"swarm-lan-{self.cluster_id}"

    @property
    def lan_port(self) -> str:
        return f"l-{self.mark}"

    @property
    def wireguard_go(self) -> str:
        """The name of wireguard-go's control socket, and the first name of its device."""
        return f"wg-{self.mark}"

    @property
    def key_file(self) -> Path:
        """The file with the node's private key for WireGuard."""
        return ROUTER_FILES / f"{self.mark}.key"
