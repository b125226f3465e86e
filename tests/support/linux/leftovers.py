"""Find and remove what a test leaves behind: objects, processes, mounts, files and log lines."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from swarm.client import Client
from swarm.model.networks.networks import PREDEFINED
from swarm.worker.core.network.facts import router_mark
from swarm.worker.drivers.monitored.task_dir import TaskDir
from swarm.worker.runtime.driver import Identity
from swarm.worker.runtime.processes import is_alive
from tests.support.waiting import until

_SECRETS = re.compile(r"SWMTKN-1-\w+-\w{10,}|SWMKEY-1-\w|PRIVATE KEY")


def check_log(name: str, text: str) -> None:
    """Fail if a node's log has a traceback or a secret."""
    at = text.find("Traceback")
    assert at < 0, f"{name}'s log has a traceback:\n{text[max(0, at - 1500) : at + 3000]}"
    secret = _SECRETS.search(text)
    assert secret is None, f"{name}'s log has a secret: {secret}"


def read_log(path: Path) -> str:
    return path.read_text(errors="replace") if path.exists() else ""


@contextmanager
def check_new_logs(path_by_node: Mapping[str, Path]) -> Generator[None]:
    """Check the lines that nodes log during the block. pytest shows them if the test fails."""
    offsets = {name: len(read_log(path)) for name, path in path_by_node.items()}
    try:
        yield
    finally:
        for name, path in path_by_node.items():
            text = read_log(path)[offsets[name] :]
            print(f"The log of {name}:\n{text}")
            check_log(name, text)


def remove_objects(client: Client, kill_tasks: Callable[[], None] = lambda: None) -> None:
    """Remove all services, secrets, configs, channels and networks, and wait for the tasks.

    `kill_tasks` is called during the wait, and can cut the tasks' grace period short.
    """
    for view in client.services.list():
        client.services.remove(view.service.id)

    def are_tasks_gone() -> bool:
        kill_tasks()
        return not client.tasks.list()

    until(are_tasks_gone, saying="all tasks are gone")
    for collection in (client.secrets, client.configs, client.channels):
        for row in collection.list():
            collection.remove(row.id)
    for network in client.networks.list():
        if network.id not in PREDEFINED and not network.spec.ingress:
            client.networks.remove(network.id)


def task_pids(runtime_dir: Path) -> dict[str, int]:
    """Return the pid of each task that runs on a node's `process` or `oci` runtime, by task id."""
    started = {path.name: TaskDir(path).read_started() for path in runtime_dir.glob("*/tasks/*")}
    return {
        task_id: one.process.pid
        for task_id, one in started.items()
        if one is not None and is_alive(one.process)
    }


def processes_of(folder: Path) -> list[str]:
    """Return the command lines of processes that name the folder or have a file in it open."""
    mark = os.fsencode(folder)
    found: list[str] = []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit() or int(entry.name) == os.getpid():
            continue
        try:
            words = (entry / "cmdline").read_bytes()
            links = [os.fsencode((entry / "cwd").readlink())]
            links += [os.fsencode(link.readlink()) for link in (entry / "fd").iterdir()]
        except OSError:
            continue
        if mark in words or any(link.startswith(mark) for link in links):
            found.append(f"{entry.name} {words.decode(errors='replace')}")
    return found


def files_containing(folder: Path, content: bytes) -> list[Path]:
    """Search the folder of a running cluster, whose files come and go during the search."""
    found: list[Path] = []
    for path in (Path(parent, name) for parent, _, names in os.walk(folder) for name in names):
        if path.is_file() and not path.is_symlink() and "proc" not in path.parts:
            with suppress(FileNotFoundError):
                if content in path.read_bytes():
                    found.append(path)
    return found


def network_files_of(identity: Identity) -> list[Path]:
    """Return the network namespaces of a node and its tasks, and its Docker plugin's socket."""
    mark = router_mark(identity.cluster_id, identity.node_id)
    patterns = (f"netns/*{mark}*", f"netns/*{identity.cluster_id}", f"docker/plugins/*{mark}*")
    return [path for pattern in patterns for path in Path("/run").glob(pattern)]


def mounts_of(folder: Path) -> list[str]:
    lines = Path("/proc/self/mountinfo").read_text().splitlines()
    return [line for line in lines if str(folder) in line]


def list_processes_with(text: str) -> list[Path]:
    """Return the processes whose command line has this text."""
    found: list[Path] = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            found += [path] if text.encode() in path.read_bytes() else []
    return found
