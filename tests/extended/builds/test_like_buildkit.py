"""`swarmctl build` gives the image that a current Docker gives, or says that it can't."""

from __future__ import annotations

import os
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import cache, partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

import pytest

from tests.support.builds.cases import CASES, Client, CommandError, load_bases
from tests.support.builds.contents import Contents, list_differences
from tests.support.docker import current_docker
from tests.support.docker.cli import DockerCli
from tests.support.docker.engine import CLASSIC_STORE, CONTAINERD_STORE, run_engine
from tests.support.loopback.cluster import Clusters
from tests.support.needs import DOCKER, needs

pytestmark = needs(*DOCKER, "python3-venv")

BuildCase = Callable[[Client, str], list[Contents]]


class Node(NamedTuple):
    swarmctl: Client
    has_old_builder: bool


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    """Yield a current Docker, whose `build` is `buildx build`."""
    with run_engine(CLASSIC_STORE) as socket:
        docker = DockerCli(socket, is_current=True).run
        load_bases(docker, tmp_path_factory.mktemp("bases"))
        yield docker


@pytest.fixture(scope="module")
def build_case(reference: Client, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BuildCase]:
    """Yield a function that returns a case's images. Each client builds a case only once."""
    # A confined build can't reach this machine's loopback addresses.
    gateway = "{{(index .IPAM.Config 0).Gateway}}"
    address = reference("network", "inspect", "--format", gateway, "bridge").stdout.strip()
    assert address, "the engine's bridge has no address"
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path_factory.getbasetemp())

    def build(client: Client, name: str) -> list[Contents]:
        folder = tmp_path_factory.mktemp(name)
        url = f"http://{address}:{server.server_port}/{folder.name}"
        return list(CASES[name].build_all(client, folder, url))

    with ThreadingHTTPServer((address, 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield cache(build)
        server.shutdown()


@pytest.fixture(scope="module", params=["oci-installed", "oci-current", "docker-current"])
def node(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Node]:
    """Yield a cluster of one node. The parameter names its runtime and its dockerd."""
    runtime, dockerd = request.param.split("-")
    with (
        ExitStack() as engines,
        closing(Clusters(lambda: engines.enter_context(run_engine(CONTAINERD_STORE)))) as clusters,
    ):
        with pytest.MonkeyPatch.context() as patch:
            if dockerd == "current":
                patch.setenv("PATH", str(current_docker.provide_programs()), prepend=os.pathsep)
            is_old = "version 20." in subprocess.getoutput("dockerd --version")
            cluster = clusters.up(1, 0, runtime)
        load_bases(cluster.run, tmp_path_factory.mktemp("bases"))
        yield Node(cluster.run, is_old)


@pytest.mark.parametrize("name", CASES)
def test_image_equals_dockers_after_each_change(
    node: Node, reference: Client, build_case: BuildCase, name: str
) -> None:
    case = CASES[name]
    if case.needs_current_builder and node.has_old_builder:
        with pytest.raises(CommandError, match="too old"):
            build_case(node.swarmctl, name)
        return
    known = case.old_builder_has if node.has_old_builder else {}
    images = zip(build_case(node.swarmctl, name), build_case(reference, name), strict=True)
    for change, (ours, dockers) in zip(("the setup", *case.changes), images, strict=True):
        differences = list_differences(ours, dockers | known)
        assert not differences, "\n".join((f"After {change}:", *differences))
