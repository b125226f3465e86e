"""The JSON file that describes a local cluster, and the lock that protects it."""

from __future__ import annotations

import fcntl
import json
import os
import time
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO, Any

from swarm.host.disk import write_durably
from swarm.host.sockets.unix_path import docker_socket_of
from swarm.local.errors import LocalError
from swarm.model.quoting import quote_word

MANAGER, WORKER = "manager", "worker"
FILE, LOCK, LOCALHOST_LOCK = "cluster.json", "lock", "localhost.lock"

_LOCK_TIMEOUT_S = 120.0
_LOCK_POLL_S = 0.05


@dataclass(frozen=True, slots=True)
class LocalNode:
    """One node of a local cluster.

    `name` is its hostname. `group_id` is the Unix group of its processes, or 0 if there is none.
    Firewall rules match on this group to simulate network partitions.
    """

    name: str
    role: str
    host: str
    port: int
    state_dir: Path
    socket: Path
    group_id: int = 0
    # The HOST:PORT of the node's metrics page, or "" if it has none.
    metrics_address: str = ""

    @property
    def listen_address(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def docker_socket(self) -> Path:
        return docker_socket_of(self.socket)

    @property
    def log(self) -> Path:
        return self.state_dir / "swarmd.log"

    @property
    def runtime_dir(self) -> Path:
        return self.state_dir / "worker" / "runtime"


@dataclass(frozen=True, slots=True)
class LocalCluster:
    """The saved description of a local cluster.

    - `block`: its loopback subnet.
    - `complete`: False until `local up` has finished.
    - `sockets`: a separate folder for sockets, if their paths would otherwise be too long.
    - `docker_host`: $DOCKER_HOST at creation, so that later commands use the same engine.
    - `allow`: the value of `swarmd --allow` on all nodes.
    """

    folder: Path
    runtime: str
    block: str
    nodes: tuple[LocalNode, ...]
    complete: bool = False
    sockets: str = ""
    docker_host: str = ""
    allow: str = ""

    def node(self, name: str) -> LocalNode:
        """Return the node with this name, or raise LocalError."""
        for node in self.nodes:
            if node.name == name:
                return node
        names = ", ".join(node.name for node in self.nodes)
        raise LocalError(f"no such node: {name}. This cluster has {names}.")

    @property
    def managers(self) -> list[LocalNode]:
        return [node for node in self.nodes if node.role == MANAGER]

    @property
    def hosts(self) -> list[str]:
        """The socket URLs of all managers, in the format of SWARM_HOST."""
        return [f"unix://{node.socket}" for node in self.managers]


def load(folder: Path) -> LocalCluster:
    """Load the cluster saved in `folder`. Raise LocalError if it is missing or unreadable."""
    try:
        content: dict[str, Any] = json.loads((folder / FILE).read_text())
        nodes = tuple(_parse_node(values) for values in content.pop("nodes"))
        return LocalCluster(folder=folder, nodes=nodes, **content)
    except (FileNotFoundError, NotADirectoryError):
        raise LocalError(
            f"{folder} contains no local cluster. Create one with `swarmctl local up --dir "
            f"{quote_word(str(folder))}`."
        ) from None
    except (ValueError, TypeError, KeyError) as error:
        raise LocalError(f"cannot read {folder / FILE}: {error!r}") from None


def exists(folder: Path) -> bool:
    return (folder / FILE).exists()


def save(cluster: LocalCluster) -> None:
    content = asdict(cluster)
    del content["folder"]  # The folder is implied by the file's location.
    text = json.dumps(content, indent=2, default=str) + "\n"
    write_durably(cluster.folder / FILE, text.encode(), mode=0o600)


@contextmanager
def locked(folder: Path) -> Generator[None]:
    """Lock the cluster so that only one command changes it at a time.

    Raise LocalError on timeout or if the folder doesn't exist.
    """
    deadline = time.monotonic() + _LOCK_TIMEOUT_S
    while (handle := _try_lock(folder)) is None:
        if time.monotonic() > deadline:
            raise LocalError(
                f"Another swarmctl is still changing the cluster in {folder}. Wait until it is "
                "done."
            )
        time.sleep(_LOCK_POLL_S)
    with handle:
        yield


def _try_lock(folder: Path) -> IO[str] | None:
    try:
        handle = (folder / LOCK).open("a")
    except FileNotFoundError:
        raise LocalError(f"{folder} contains no local cluster.") from None
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # Check that the lock file still exists. `local down` may have deleted it, and locking a
        # deleted file wouldn't block other commands.
        if os.fstat(handle.fileno()).st_ino == (folder / LOCK).stat().st_ino:
            return handle
    except (BlockingIOError, FileNotFoundError):
        pass
    handle.close()
    return None


def _parse_node(values: dict[str, Any]) -> LocalNode:
    state_dir, socket = Path(values.pop("state_dir")), Path(values.pop("socket"))
    return LocalNode(state_dir=state_dir, socket=socket, **values)
