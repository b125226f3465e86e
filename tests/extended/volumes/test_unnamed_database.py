"""A PostgreSQL whose volume has no name keeps its rows until a command about data deletes them."""

import re

import pytest

from tests.support.images.debian import write_postgres_image
from tests.support.networks.lab import use_machines
from tests.support.pages import installed_machines
from tests.support.volumes.rows import Rows
from tests.support.volumes.transfers import needs_copy_programs

pytestmark = [needs_copy_programs, pytest.mark.timeout(600)]

WITHOUT_DATABASE = """
services:
  web: {image: postgres, command: [sleep, "1000"], stop_signal: SIGKILL}
"""
UNNAMED = f"""
secrets: {{password: {{file: password}}}}
{WITHOUT_DATABASE}
  db:
    image: postgres
    environment: {{POSTGRES_USER: shop, POSTGRES_PASSWORD_FILE: /run/secrets/password}}
    secrets: [password]
"""
NAMED = f"""{UNNAMED}
    volumes: ["data:/var/lib/postgresql/data"]
volumes: {{data: {{}}}}
"""
UP = "swarmctl compose up --wait"
ROLL_BACK = "swarmctl stack rollback shop"
ENTER = "swarmctl exec shop_db.1"


@pytest.mark.parametrize("runtime", ["oci", "docker"])
def test_rows_survive_rollbacks_down_and_a_new_name(runtime: str) -> None:
    def run(command: str) -> str:
        output = node.machine.shell(f"cd /srv/shop; {command} 2>&1")
        print(f"$ {command}\n{output}")
        return output

    with use_machines(installed_machines(["n1"])) as (node,):
        if runtime == "docker":
            node.start_dockerd()
        node.shell("mkdir -p /srv/shop; echo secret >/srv/shop/password")
        run("/root/swarm/deploy/install.sh --init")
        write_postgres_image(node.path("/run/postgres.tar"), "postgres:latest", "psql")
        run("swarmctl image load </run/postgres.tar")
        file, rows = node.path("/srv/shop/compose.yaml"), Rows(node)
        for text in (WITHOUT_DATABASE, UNNAMED):
            file.write_text(text)
            run(UP)
        rows.check_and_add(ENTER)
        assert f"Runtime: {runtime}" in run("swarmctl info")

        run(ROLL_BACK)
        assert "shop_db" not in run("swarmctl service ls")
        run(f"{ROLL_BACK} --to 2")
        rows.check_and_add(ENTER)

        run("swarmctl compose down")
        run(UP)
        rows.check_and_add(ENTER)

        file.write_text(NAMED)
        (copy,) = re.findall(r"swarmctl volume create --from [^`\n]+", run(f"! {UP}"))
        rows.check_and_add(ENTER)
        assert "Scaled shop_db to 0" in run(copy)
        run(UP)
        rows.check_and_add(ENTER)

        run("swarmctl compose down")
        run("swarmctl compose down --volumes")
        assert run("swarmctl volume ls --quiet") == ""
