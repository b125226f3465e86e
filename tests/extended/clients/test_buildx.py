"""Docker's client with buildx is refused with a remedy, and the remedy works."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.docker.cli import DockerCli
from tests.support.docker.registry import write_app
from tests.support.loopback.cluster import on_oci
from tests.support.needs import find_program

pytestmark = on_oci


@pytest.mark.parametrize(
    ("command", "remedy"),
    [
        ("build -t app .", "build -t app ."),
        ("--context cluster buildx build -t app .", "build -t app ."),
        ("compose build", "compose build"),
    ],
)
def test_buildx_is_refused_and_leaves_nothing(
    docker: DockerCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str, remedy: str
) -> None:
    docker = DockerCli(docker.path, tmp_path / "client", is_current=True)
    # With this image, buildx could start its builder as if the node had pulled it.
    docker.do("load", "-i", str(write_app(tmp_path, "1", "moby/buildkit:buildx-stable-1")))
    docker.do("context", "create", "cluster", "--docker", f"host=unix://{docker.path}")
    (docker.folder / "cli-plugins/docker-compose").symlink_to(find_program("docker-compose"))
    (tmp_path / "app").mkdir()
    monkeypatch.chdir(tmp_path / "app")
    Path("Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /\n")
    Path("compose.yaml").write_text("services: {app: {image: app, build: .}}")

    refused = docker.run(*command.split())
    assert refused.returncode
    assert "DOCKER_BUILDKIT=0" in refused.stderr
    assert not docker.lines("ps", "--all", "--quiet") + docker.lines("volume", "ls", "--quiet")

    monkeypatch.setenv("DOCKER_BUILDKIT", "0")
    docker.do(*remedy.split())
    docker.do("image", "rm", "app")
