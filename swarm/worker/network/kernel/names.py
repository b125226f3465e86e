"""The names of the namespaces, devices and files that belong to a node's router."""

import fcntl
import os
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

# /run is cleared on reboot, so these files disappear together with the network namespaces.
ROUTER_FILES = Path("/run/swarm-routers")


@dataclass(frozen=True, slots=True)
class RouterNames:
    """The names of a router's namespaces, devices and files, unique to its cluster or node."""

    cluster_id: str
    mark: str

    @property
    def namespace(self) -> str:
        return f"swarm-{self.mark}"

    @property
    def lan_namespace(self) -> str:
        """The network namespace of the bridge that connects the cluster's nodes on this host."""
        return f"swarm-lan-{self.cluster_id}"

    @property
    def task_namespace_prefix(self) -> str:
        """The start of the name of each task's network namespace. The task's ID follows."""
        return f"task-{self.mark}-"

    @property
    def lan_port(self) -> str:
        return f"l-{self.mark}"

    @property
    def wireguard_go(self) -> str:
        """The name that wireguard-go gives its control socket and, at first, its device."""
        return f"wg-{self.mark}"

    @property
    def dns_pid_file(self) -> Path:
        return ROUTER_FILES / f"{self.mark}.dns"


@contextmanager
def lock_machine() -> Generator[None]:
    """Keep the machine's other agents from changing the settings that all its nodes share."""
    ROUTER_FILES.mkdir(exist_ok=True)
    lock = os.open(ROUTER_FILES / "machine.lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
    finally:
        os.close(lock)
