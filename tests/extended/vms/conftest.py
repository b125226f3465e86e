"""Two virtual machines, which all tests share. The manager uses runc, and the worker Docker."""

from collections.abc import Generator

import pytest

from tests.support.images.debian import write_postgres_image
from tests.support.vms.vagrant import USE_DOCKER, Machine, eventually, run_machines


@pytest.fixture(scope="session")
def machines() -> Generator[list[Machine]]:
    with run_machines("vms", managers=1, workers=1) as machines:
        machines[1].run(USE_DOCKER)
        yield machines


@pytest.fixture
def manager(machines: list[Machine]) -> Generator[Machine]:
    """Remove services before the test and not after it, so that kept machines show a failure."""
    manager = machines[0]
    manager.run("swarmctl service ls -q | xargs -r swarmctl service rm")
    nodes = "swarmctl node ls --format '{{.Status}}'"
    eventually(lambda: manager.run(nodes) == "Ready\nReady", "both nodes are ready")
    yield manager
    for machine in machines:
        journal = machine.run("journalctl --unit 'swarm*' --cursor-file /root/cursor")
        assert "Traceback" not in journal


@pytest.fixture
def worker(machines: list[Machine]) -> Machine:
    return machines[1]


@pytest.fixture(params=["oci", "docker"])
def node(request: pytest.FixtureRequest, manager: Machine, worker: Machine) -> Machine:
    return manager if request.param == "oci" else worker


@pytest.fixture
def other(node: Machine, manager: Machine, worker: Machine) -> Machine:
    return worker if node is manager else manager


@pytest.fixture(scope="session")
def postgres_image(machines: list[Machine], tmp_path_factory: pytest.TempPathFactory) -> None:
    archive = tmp_path_factory.mktemp("images") / "postgres.tar"
    write_postgres_image(archive, "postgres:vm")
    machines[0].run("swarmctl image load", stdin=archive.read_bytes())
