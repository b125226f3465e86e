"""A new task counts as ready as soon as it is, but not while PostgreSQL prepares its data."""

import time

import pytest

from tests.support.images.debian import write_postgres_image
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
