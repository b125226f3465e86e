"""Docker's own Compose runs a project on a cluster."""

from __future__ import annotations

from pathlib import Path

from tests.support.docker.cli import DockerCli
from tests.support.loopback.cluster import on_oci
from tests.support.needs import find_program

pytestmark = on_oci


COMPOSE = """
services:
  db:
    image: swarm/demo
    volumes: ["data:/data"]
    restart: unless-stopped
    healthcheck: {test: "wget -qO- localhost:8000", interval: 1s, retries: 100}
  migrate:
    image: swarm/demo
    command: wget -qO- db:8000
    depends_on: {db: {condition: service_healthy}}
  web:
    image: swarm/demo
    ports: ["8000"]
    env_file: web.env
    configs: [note]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {data: {}}
configs: {note: {content: a note}}
"""


def test_docker_compose_runs_a_project(docker: DockerCli, tmp_path: Path) -> None:
    program = find_program("docker-compose")
    (docker.folder / "cli-plugins").mkdir()
    (docker.folder / "cli-plugins/docker-compose").symlink_to(program)
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "web.env").write_text("VERSION=1")
    compose = ("compose", "--project-name=shop", f"--project-directory={tmp_path}")
    states = (*compose, "ps", "--all", "--format={{.Service}} {{.State}}")

    docker.do(*compose, "up", "--detach")
    assert docker.lines(*states) == ["db running", "migrate exited", "web running"]
    assert "service: shop-db-1" in docker.do(*compose, "logs", "migrate")
    assert docker.run(*compose, "run", "--rm", "--no-deps", "web", "false").returncode == 1
    (tmp_path / "web.env").write_text("VERSION=2")
    docker.do(*compose, "up", "--detach", "--no-deps", "web")
    docker.do(*compose, "restart", "web")
    assert docker.do(*compose, "exec", "web", "sh", "-c", "cat /note; echo $VERSION") == "a note2"
    docker.do(*compose, "stop")
    assert docker.lines(*states) == ["db exited", "migrate exited", "web exited"]
    attached = docker.do(*compose, "up", "--exit-code-from=migrate", "migrate")
    assert "service: shop-db-1" in attached
    docker.do(*compose, "down", "--volumes")
    assert not docker.lines("ps", "--all", "--quiet") + docker.lines("volume", "ls", "--quiet")
