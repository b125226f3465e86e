"""The commands of docs/how-to/from-docker-swarm.md move a PostgreSQL from Docker, and back."""

import shutil

import pytest

from tests.support.images.database import write_database_image
from tests.support.images.debian import write_postgres_image
from tests.support.needs import find_program
from tests.support.networks.lab import Node, use_machines
from tests.support.pages import MOVING_PAGE, blocks_of, installed_machines, run_blocks
from tests.support.volumes.rows import Rows
from tests.support.volumes.transfers import needs_copy_programs

pytestmark = [needs_copy_programs, pytest.mark.timeout(600)]

COMPOSE_FILE = """
services:
  db:
    image: postgres
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD_FILE: /run/secrets/db_password}
    secrets: [db_password]
    volumes: [%s]
volumes: {exports: {}}
secrets: {db_password: {%s}}
"""
IN_DOCKER = ["docker exec $(docker ps -q -f name=shop_db.1)", "docker exec blog-db-1"]
IN_SWARM = ["swarmctl exec shop_db.1", "swarmctl exec blog_db.1"]


def start_on_docker(node: Node) -> None:
    """Start the page's stack on Docker Swarm, and its project on Docker Compose."""
    node.start_dockerd()
    node.shell("mkdir -p /usr/local/lib/docker/cli-plugins /srv/shop /srv/blog/uploads")
    shutil.copy(find_program("docker-compose"), node.path("/usr/local/lib/docker/cli-plugins"))
    write_postgres_image(node.path("/run/postgres.tar"), "postgres:latest", "psql")
    write_database_image(node.path("/run/busybox.tar"), "busybox:latest")
    shop = COMPOSE_FILE % ("'exports:/exports'", "external: true")
    blog = COMPOSE_FILE % ("'exports:/exports', './uploads:/uploads'", "file: password")
    node.path("/srv/shop/compose.yaml").write_text(shop)
    node.path("/srv/blog/compose.yaml").write_text(blog)
    node.machine.shell("""
        docker load </run/postgres.tar
        docker load </run/busybox.tar
        docker swarm init --advertise-addr eth0
        echo first-secret | docker secret create db_password -
        docker stack deploy -c /srv/shop/compose.yaml shop
        cd /srv/blog
        echo second-secret >password
        echo photo >uploads/file
        docker compose up --detach
    """)


def test_databases_move_from_docker_and_back_with_all_rows() -> None:
    blocks = blocks_of(MOVING_PAGE)
    way_back = MOVING_PAGE.read_text().splitlines().index("## Go back")
    machines = installed_machines(["n1"])
    with use_machines(machines) as (node,):
        start_on_docker(node)
        databases = [Rows(node), Rows(node)]
        for rows, enter in zip(databases, IN_DOCKER, strict=True):
            rows.check_and_add(enter)
            node.shell(f"{enter} sh -c 'echo report >/exports/file'")

        run_blocks([block for block in blocks if block.line < way_back], machines)
        for rows, enter in zip(databases, IN_SWARM, strict=True):
            rows.check_and_add(enter)
            assert node.shell(f"{enter} cat /exports/file") == "report\n"
        assert node.shell(f"{IN_SWARM[1]} cat /uploads/file") == "photo\n"

        run_blocks([block for block in blocks if block.line > way_back], machines)
        databases[0].check_and_add(IN_DOCKER[0])
        node.shell("docker start blog-db-1")
        refusal = node.shell("! swarmctl volume create --from n1:/srv/blog/uploads photos 2>&1")
        assert "Container blog-db-1 writes to folder /srv/blog/uploads" in refusal
