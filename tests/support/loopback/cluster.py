"""The harness for clusters on loopback. `swarmctl local` starts them, as it does for a user."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from swarm import api
from swarm.client import Client
from swarm.local import record
from swarm.local.cluster import node_states
from swarm.local.tasks import identity_of
from tests.support.linux.leftovers import (
    check_log,
    mounts_of,
    network_files_of,
    processes_of,
    read_log,
    remove_objects,
    task_pids,
)
from tests.support.loopback.daemons import SLOW_HEARTBEAT_NS
from tests.support.needs import BY_RUNTIME, require
from tests.support.plugin import count_daemons
from tests.support.waiting import until

UP_TIMEOUT_S = 120.0
_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))

# This mark gives a test the shared cluster that runs containers.
on_oci = pytest.mark.parametrize("cluster", ["oci"], indirect=True)


class Cluster:
    """Runs swarmctl against the local cluster in one folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        # The Docker Engine that the nodes use, or "" for the default.
        self.docker_host = ""

    def read_record(self) -> record.LocalCluster:
        return record.load(self.folder)

    def connect(self) -> Client:
        """Return a new SDK client. Waiting through it costs no process for each look."""
        return Client.from_env({}, hosts=self.hosts())

    def environment(self) -> dict[str, str]:
        """Return the environment variables that point swarmctl at this cluster."""
        environment = {**os.environ, "SWARM_LOCAL_DIR": str(self.folder)}
        environment.pop("SWARM_HOST", None)
        if self.docker_host:
            environment["DOCKER_HOST"] = self.docker_host
        if (self.folder / "cluster.json").exists():
            environment["SWARM_HOST"] = ",".join(self.hosts())
        return environment

    def run(self, *words: str, timeout_s: float = UP_TIMEOUT_S) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", "swarm.cli", *words],
            env=self.environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=timeout_s,
            check=False,
        )

    def do(self, *words: str, timeout_s: float = UP_TIMEOUT_S) -> str:
        """Run swarmctl, assert that it succeeds, and return its output."""
        done = self.run(*words, timeout_s=timeout_s)
        assert done.returncode == 0, f"swarmctl {' '.join(words)}: {done.stdout}{done.stderr}"
        return done.stdout

    def hosts(self) -> list[str]:
        return self.read_record().hosts

    def rows(self, *words: str) -> list[dict[str, str]]:
        return [json.loads(line) for line in self.do(*words, "--format", "json").splitlines()]

    def nodes(self) -> dict[str, dict[str, str]]:
        return {row["Name"]: row for row in self.rows("local", "ps")}

    def leader(self) -> str:
        def look() -> list[str]:
            return [row.node.name for row in node_states(self.read_record()) if row.leader]

        return until(look, saying="a leader")[0]

    def running(self, service: str) -> dict[str, str]:
        """Return the node of each running task of the service, by task id."""
        with self.connect() as client:
            views = client.tasks.list(service_ids=[client.services.get(service).service.id])
            names = {v.node.id: v.node.description.hostname for v in client.nodes.list()}
        return {
            task.id: names[task.node_id]
            for task in (view.task for view in views)
            if task.status.state == task.desired_state == api.TASK_STATE_RUNNING
        }

    def rows_of(self, service: str) -> int:
        """Return how many lines are in /data/rows of the service's only task, once it answers."""

        def count() -> int:
            running = self.running(service)
            if len(running) != 1:
                return 0
            return len(self.run("exec", *running, "cat", "/data/rows").stdout.splitlines())

        return until(count, saying=f"rows of {service}")

    def address(self, node: str) -> str:
        return self.read_record().node(node).host

    def answer(self, node: str, port: int) -> dict[str, str]:
        """Return the demo service's HTTP response, which names the task that answered."""

        def get() -> dict[str, str] | None:
            try:
                with _OPENER.open(f"http://{address}:{port}/", timeout=5) as response:
                    head = response.read().decode().partition("\n\n")[0]
            except (urllib.error.URLError, OSError):
                return None
            return dict(line.split(": ", 1) for line in head.splitlines())

        address = self.address(node)
        return until(get, saying=f"an answer at {address}:{port}")

    def fetch_metrics(self, node: str, accept: str = "*/*") -> str:
        url = f"http://{self.read_record().node(node).metrics_address}/metrics"
        with _OPENER.open(
            urllib.request.Request(url, headers={"Accept": accept}), timeout=30
        ) as page:
            return page.read().decode()

    @contextmanager
    def restored(self) -> Generator[None]:
        """After the block, remove all objects, volumes and images, and restore all settings."""
        with self.connect() as client:
            settings = client.cluster.get().cluster.spec
            spec_by_node = {view.node.id: view.node.spec for view in client.nodes.list()}
            yield
            now = client.cluster.get().cluster
            if now.spec != settings:
                client.cluster.update(now.meta.version, settings)
            for node in (view.node for view in client.nodes.list()):
                if node.spec != (spec := spec_by_node[node.id]):
                    version = node.meta.version
                    client.nodes.update(
                        api.UpdateNodeRequest(node_id=node.id, version=version, spec=spec)
                    )
            remove_objects(client, self._kill_tasks)
            for image in client.images.list():
                client.images.remove(image.id, force=True)

            def are_volumes_gone() -> bool:
                found = client.volumes.list().volumes
                # A node removes a task's container shortly after the task has left the store.
                if found and not any(volume.in_use for volume in found):
                    self.do("volume", "rm", "--force", *{volume.name for volume in found})
                return not found

            until(are_volumes_gone, saying="all volumes are gone")

    def _kill_tasks(self) -> None:
        for node in self.read_record().nodes:
            for pid in task_pids(node.runtime_dir).values():
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)


class Clusters:
    """Creates local clusters. `close` removes them and checks that nothing is left behind.

    `start_dockerd` returns the socket of the engine for the runtime `docker`.
    """

    def __init__(self, start_dockerd: Callable[[], Path] | None = None) -> None:
        self._start_dockerd = start_dockerd
        self._root = Path(tempfile.mkdtemp(prefix="local"))
        self._made: list[Cluster] = []
        # A test that provokes a traceback on purpose sets this to False.
        self.check_logs = True

    def folder(self) -> Cluster:
        cluster = Cluster(self._root / f"c{len(self._made)}")
        self._made.append(cluster)
        return cluster

    def up(
        self,
        managers: int = 3,
        workers: int = 2,
        runtime: str = "process",
        *flags: str,
        detects_failures: bool = False,
    ) -> Cluster:
        """Start a cluster. Unless it `detects_failures`, a stalled node isn't declared down."""
        require(*BY_RUNTIME.get(runtime, ()))
        count_daemons(managers + workers)
        cluster = self.folder()
        if runtime == "docker" and self._start_dockerd:
            cluster.docker_host = f"unix://{self._start_dockerd()}"
        counts = ("--managers", str(managers), "--workers", str(workers))
        cluster.do("local", "up", *counts, "--runtime", runtime, *flags)
        with cluster.connect() as client:
            stored = client.cluster.get().cluster
            # Otherwise tasks would move only in the runs that take over two minutes.
            stored.spec.rebalance_after_ns = 0
            if not detects_failures:
                stored.spec.heartbeat_period_ns = SLOW_HEARTBEAT_NS
            client.cluster.update(stored.meta.version, stored.spec)
        return cluster

    def close(self) -> None:
        identities = [identity_of(path.parent) for path in self._root.glob("*/*/node.json")]
        logs = {str(path): read_log(path) for path in self._root.glob("*/*/swarmd.log")}
        for cluster in self._made:
            if cluster.folder.exists():
                cluster.do("local", "down")
        left = [*processes_of(self._root), *mounts_of(self._root), *self._root.iterdir()]
        left += [path for each in identities if each for path in network_files_of(each)]
        shutil.rmtree(self._root)
        assert not left
        for name, text in logs.items() if self.check_logs else ():
            check_log(name, text)
