"""A new task counts as ready as soon as it is, but not while PostgreSQL prepares its data."""

import time

import pytest

from tests.support.images.debian import write_debian_image, write_postgres_image
from tests.support.networks.lab import use_machines
from tests.support.pages import installed_machines

pytestmark = pytest.mark.timeout(600)

INTERVAL_S = 30
COMPOSE = f"""
secrets: {{password: {{file: password}}}}
services:
  db:
    image: postgres
    environment: {{POSTGRES_USER: shop, POSTGRES_PASSWORD_FILE: /run/secrets/password}}
    secrets: [password]
    healthcheck: {{test: pg_isready -h /tmp, interval: {INTERVAL_S}s}}
    volumes: ["./slow.sh:/docker-entrypoint-initdb.d/slow.sh:ro"]
    deploy: {{update_config: {{monitor: 1s}}}}
  web:
    image: postgres
    command: [sh, -c, "pg_isready -h db; sleep 1000"]
    stop_signal: SIGKILL
    depends_on: {{db: {{condition: service_healthy}}}}
"""


@pytest.mark.parametrize("runtime", ["oci", "docker"])
def test_dependent_waits_out_the_temporary_server(runtime: str) -> None:
    with use_machines(installed_machines(["n1"])) as (node,):
        if runtime == "docker":
            node.start_dockerd()
        node.shell("mkdir -p /srv/shop; echo secret >/srv/shop/password")
        node.path("/srv/shop/slow.sh").write_text("sleep 8; pg_isready -h /tmp\n")
        node.path("/srv/shop/compose.yaml").write_text(COMPOSE)
        run = node.machine.shell
        run("/root/swarm/deploy/install.sh --init")
        write_postgres_image(node.path("/run/postgres.tar"), "postgres:latest")
        run("swarmctl image load </run/postgres.tar")

        run("cd /srv/shop; swarmctl compose up --wait")
        # The temporary server would have passed the check, but has no TCP port.
        assert "/tmp:5432 - accepting connections" in run("swarmctl service logs shop_db 2>&1")
        assert "db:5432 - accepting connections" in run("swarmctl service logs shop_web 2>&1")

        began = time.monotonic()
        run("swarmctl service update --force shop_db")
        assert time.monotonic() - began < INTERVAL_S


SERVERS = """
x-server: &server {image: app, init: true, stop_signal: SIGKILL}
services:
  web:
    <<: *server
    command: python3 -m http.server --bind $WEB 8000
    healthcheck: {test: [CMD, bash, -c, "</dev/tcp/127.0.0.1/8000"], interval: 2s}
  front:
    <<: *server
    command: sh -c 'sleep 8; exec python3 -m http.server --bind $FRONT 80'
    ports: ["8080:80"]
"""


def test_deployment_fails_if_nobody_can_reach_a_service() -> None:
    with use_machines(installed_machines(["n1"])) as (node,):
        run = node.machine.shell
        run("mkdir -p /srv/shop; /root/swarm/deploy/install.sh --init")
        node.path("/srv/shop/compose.yaml").write_text(SERVERS)
        write_debian_image(node.path("/run/app.tar"), "app:latest")
        run("swarmctl image load </run/app.tar")

        def deploy(web: str, front: str) -> str:
            command = f"WEB={web} FRONT={front} swarmctl stack deploy shop"
            return run(f"cd /srv/shop; {command} 2>&1 || echo FAILED")

        said = deploy(web="0.0.0.0", front="127.0.0.1")
        assert "Nothing listens on port 80 (published as 8080)" in said
        assert "FAILED" in said
        assert "FAILED" not in deploy(web="0.0.0.0", front="0.0.0.0")
        run("curl -fsS --retry 0 http://127.0.0.1:8080")
        said = deploy(web="127.0.0.1", front="0.0.0.0")
        assert "the port 8000 is open only on 127.0.0.1" in said
        assert "FAILED" in said
