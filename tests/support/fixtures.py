"""The fixtures that start real servers on loopback. tests/conftest.py loads them for all tests.

A test that breaks nothing uses `cluster`. A test that kills or freezes a node starts its own with
`clusters`. A test of swarmd's own start, join or restart uses `daemons`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from functools import cache, partial
from pathlib import Path

import pytest

from swarm.client import Client
from tests.support.docker.cli import DockerCli
from tests.support.docker.engine import INSTALLED, KINDS, run_engine
from tests.support.images.registry import serve_registry
from tests.support.linux.leftovers import check_new_logs
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.loopback.daemons import Daemons
from tests.support.needs import require


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--engine", choices=KINDS, help="run only Docker's tests, on this engine")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    if config.option.engine:
        items[:] = filter(_uses_engine, items)


def _uses_engine(item: pytest.Function) -> bool:
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    return "dockerd" in item.fixturenames or "docker" in parameters


@pytest.fixture(scope="session")
def dockerd(pytestconfig: pytest.Config) -> Iterator[Path]:
    """Start a private Docker Engine, and yield its socket."""
    with run_engine(pytestconfig.option.engine or INSTALLED) as socket:
        yield socket


@pytest.fixture
def daemons() -> Iterator[Daemons]:
    with closing(Daemons()) as made:
        yield made


@pytest.fixture
def clusters(request: pytest.FixtureRequest) -> Iterator[Clusters]:
    with closing(Clusters(lambda: request.getfixturevalue("dockerd"))) as made:
        yield made


@pytest.fixture(scope="session")
def get_shared_cluster() -> Iterator[Callable[[str], Cluster]]:
    """Yield a function that returns a runtime's cluster, and starts it at the first call."""
    with closing(Clusters()) as made:
        made.check_logs = False  # The fixture `cluster` checks them after each test.
        yield cache(partial(made.up, 1, 1))


@pytest.fixture
def cluster(
    request: pytest.FixtureRequest, get_shared_cluster: Callable[[str], Cluster]
) -> Iterator[Cluster]:
    """Yield a manager and a worker that tests share. Empty them afterwards, even after a failure.

    The runtime is `process`, unless the test has the mark `cluster.on_oci`.
    """
    shared = get_shared_cluster(getattr(request, "param", "process"))
    logs = {node.name: node.log for node in shared.read_record().nodes}
    with check_new_logs(logs), shared.restored():
        yield shared


@pytest.fixture
def docker(cluster: Cluster, tmp_path: Path) -> DockerCli:
    """Return Docker's own client for the shared cluster."""
    return DockerCli(cluster.read_record().managers[0].docker_socket, tmp_path)


@pytest.fixture
def runtime_name() -> str:
    """Name the runtime of a test's own cluster. tests/extended/docker replaces it with others."""
    return "oci"


@pytest.fixture
def sdk(cluster: Cluster) -> Iterator[Client]:
    """Yield an SDK client for the shared cluster."""
    with cluster.connect() as connected:
        yield connected


@pytest.fixture
def registry(tmp_path: Path) -> Iterator[str]:
    """Serve a small image registry, and yield its address."""
    require("busybox")
    with serve_registry(tmp_path / "served") as address:
        yield address
