"""A project's files travel with it, from a client with a token to nodes that can't see them."""

from __future__ import annotations

import json
import os
import random
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.client.operations.waiting.convergence import wait_for_removal
from swarm.model.limits import SENT_SECRET_BYTES_MAX, SENT_SECRETS_MAX
from tests.support.images.debian import write_nginx_image, write_postgres_image
from tests.support.needs import needs
from tests.support.networks.lab import SLOW_HEARTBEAT, STATE, Lab, start_lab
from tests.support.volumes.transfers import (
    check_logs,
    find_folder,
    find_volume,
    limit_upload,
    needs_copy_programs,
)
from tests.support.waiting import until

pytestmark = [needs_copy_programs, needs("git"), pytest.mark.timeout(600)]

MARKER = "marker-of-a-sent-file"
COMPOSE = """services:
  web:
    image: nginx
    deploy: {replicas: 3, update_config: {parallelism: 0, monitor: 1s}}
    ports: ["8080:80"]
    volumes:
      - ./conf.d:/etc/nginx/conf.d:ro
      - ./site:/www:ro
  db:
    image: postgres
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD_FILE: /password}
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 500ms, retries: 1000}
    volumes:
      - ./password:/password:ro
      - ./initdb:/docker-entrypoint-initdb.d:ro
      - ./data:/var/lib/postgresql/data
"""
FILES = {
    "compose.yaml": COMPOSE,
    "conf.d/site.conf": "server { listen 80; root /www; }",
    "site/index.html": "first",
    "site/old/page.html": "old",
    "password": MARKER,
    "initdb/rows.sql": "CREATE TABLE t AS SELECT 1 AS n;\n",
    "data/.gitkeep": "",
}


class Checkout:
    """A Git checkout on a laptop that knows only a token."""

    def __init__(self, lab: Lab, folder: Path, token: str) -> None:
        self.lab, self.folder = lab, folder
        self._environment = {"SWARM_TOKEN": token, "PATH": os.environ["PATH"], "HOME": "/"}
        self.write(FILES)
        subprocess.run("git init -q && git add .", shell=True, cwd=folder, check=True)

    def write(self, text_by_path: dict[str, str]) -> None:
        for path, text in text_by_path.items():
            (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / path).write_text(text)

    def start(self, arguments: str) -> subprocess.Popen[str]:
        with self.lab.outside.entered():
            return subprocess.Popen(
                [sys.executable, "-m", "swarm.cli", *shlex.split(arguments)],
                cwd=self.folder,
                env=self._environment,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )

    def run(self, arguments: str, code: int = 0) -> str:
        with self.start(arguments) as process:
            output, _ = process.communicate()
        print(f"$ swarmctl {arguments}\n{output}")
        assert process.returncode == code, output
        return output

    def deploy(self, flags: str = "", code: int = 0) -> str:
        return self.run(f"stack deploy -c compose.yaml {flags} shop", code)

    def remove(self) -> None:
        services = (view.service for view in self.lab.client.services.list())
        service_ids = [service.id for service in services if service.name.startswith("shop_")]
        self.run("stack rm shop")
        wait_for_removal(self.lab.client, service_ids)

    def query(self, statement: str) -> str:
        return self.run(f"exec shop_db.1 psql -h /tmp -U shop -Atc '{statement}'").strip()

    def count_rows(self) -> int:
        return int(self.query("SELECT count(*) FROM t"))

    def read_pages(self, path: str) -> set[str]:
        """Return what the replicas serve, by asking each node several times."""
        urls = (f"http://{node.address}:8080/{path}" for node in self.lab.nodes * 3)
        return {self.lab.outside.run(f"curl -sf {url} || echo -n missing") for url in urls}


@pytest.fixture
def lab(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Lab]:
    archive = tmp_path / "image.tar"
    with start_lab(getattr(request, "param", "oci"), managers=1, workers=2) as lab:
        lab.swarmctl(f"swarm update --dispatcher-heartbeat {SLOW_HEARTBEAT}")
        write_nginx_image(archive, "nginx:latest")
        lab.swarmctl(f"image load <{archive}")
        write_postgres_image(archive, "postgres:latest", "psql")
        lab.swarmctl(f"image load <{archive}")
        yield lab
        check_logs(lab)


@pytest.fixture
def token(lab: Lab, request: pytest.FixtureRequest) -> str:
    role = getattr(request, "param", "admin")
    rights = "--stack shop --publish 8080" if role == "deployer" else ""
    return lab.swarmctl(f"user create ci --role {role} {rights}").split()[-1]


@pytest.fixture
def shop(lab: Lab, token: str, tmp_path: Path) -> Checkout:
    return Checkout(lab, tmp_path / "shop", token)


def list_task_ids(lab: Lab, service: str) -> set[str]:
    return {row.id for row in lab.list_rows(service)}


@pytest.mark.parametrize("token", ["deployer"], indirect=True)
def test_changed_files_are_planned_sent_and_rolled_back(shop: Checkout, token, tmp_path: Path):
    lab = shop.lab
    shop.write({"compose.yaml": COMPOSE.replace("conf.d:ro", "conf.d")})
    assert "add :ro" in shop.deploy(code=1)
    shop.write({"compose.yaml": COMPOSE})
    output = shop.deploy()
    assert "Storing ./data in the volume shop_data." in output
    assert len({task.node for task in lab.wait_for_tasks("shop_web", 3)}) == 3
    assert (shop.read_pages(""), shop.count_rows()) == ({"first"}, 1)
    assert shop.run("exec shop_web.1 ls /etc/nginx/conf.d") == "site.conf\n"
    assert "Read-only" in shop.run("exec shop_web.1 sh -c 'echo >/www/new'", code=1)

    database = list_task_ids(lab, "shop_db")
    shop.write({"site/index.html": "second"})
    shutil.rmtree(shop.folder / "site/old")
    plan = shop.run("stack deploy --plan -c compose.yaml shop", code=2)
    assert "~ File ./site/index.html: version 1 -> version 2" in plan
    assert "- File ./site/old/page.html" in plan
    shop.deploy()
    assert shop.read_pages("") | shop.read_pages("old/page.html") == {"second", "missing"}
    assert "WARNING" not in shop.run("stack rollback shop")
    assert shop.read_pages("") | shop.read_pages("old/page.html") == {"first", "old"}
    assert list_task_ids(lab, "shop_db") == database

    other = Checkout(lab, tmp_path / "elsewhere", token)
    subprocess.run(["chmod", "-R", "go=", other.folder], check=True)
    assert "Nothing to do" in other.run("stack deploy --plan -c compose.yaml shop")
    other.write({"password": f"{MARKER}-2"})
    assert MARKER not in other.run("stack deploy --plan --format json -c compose.yaml shop", code=2)
    for node in lab.nodes[1:]:
        assert node.shell(f"grep -rlsD skip {MARKER} {STATE} || true") == ""
    assert MARKER not in lab.nodes[0].read_log()


def test_data_survives_backup_move_and_a_stale_laptop(shop: Checkout):
    lab = shop.lab
    shop.deploy()
    home = find_volume(lab, "shop_data").hostname
    spare, new_home = (node.name for node in lab.nodes if node.name != home)
    shop.run(f"backup target add --password-file password spare node:{spare}")
    shop.run("backup create shop")
    shop.query("INSERT INTO t VALUES (2)")
    shop.run(f"volume move --to {new_home} shop_data")
    shop.write({"data/PG_VERSION": "from the laptop"})
    assert "Your version of ./data isn't applied" in shop.deploy()
    assert shop.count_rows() == 2
    shop.run("backup restore --as copy --allow-outbound shop")
    shop.remove()
    shop.deploy()
    assert shop.count_rows() == 2
    assert "Keeping volume shop_data" in shop.run("compose -p shop down --volumes")

    count = "exec copy_db.1 psql -h /tmp -U shop -Atc 'SELECT count(*) FROM t'"
    assert shop.run(count) == "1\n"
    shop.run("stack deploy -c compose.yaml copy")
    assert shop.run(count) == "1\n"


def test_folder_of_an_absolute_path_stays_until_it_is_copied(shop: Checkout):
    shop.write({"compose.yaml": COMPOSE.replace("./data", f"{shop.folder}/data")})
    shop.lab.swarmctl(f"stack deploy -c {shop.folder}/compose.yaml shop")
    shop.query("INSERT INTO t VALUES (2)")
    shop.write({"compose.yaml": COMPOSE})
    shop.deploy()
    shop.remove()
    note = shop.deploy()
    assert shop.count_rows() == 2

    shop.run(note.partition("run `swarmctl ")[2].partition("`")[0])
    shop.deploy()
    assert shop.count_rows() == 2
    assert (find_folder(shop.lab, "shop_data") / "PG_VERSION").exists()


@pytest.mark.parametrize("token", ["deployer"], indirect=True)
def test_absolute_path_that_no_node_has_is_a_volume(shop: Checkout):
    shop.write({"compose.yaml": COMPOSE.replace("./data", "/srv/no-such-shop/db")})
    assert "shop_host_srv_no-such-shop_db, because no node has" in shop.deploy()
    shop.query("INSERT INTO t VALUES (2)")
    shop.remove()
    assert "Storing" not in shop.deploy()
    assert shop.count_rows() == 2


@pytest.mark.parametrize("token", ["deployer"], indirect=True)
def test_killed_import_starts_nothing_and_the_next_completes(shop: Checkout):
    lab = shop.lab
    shop.deploy()
    shop.query("INSERT INTO t VALUES (2)")
    shop.remove()
    data = shop.folder / "data"
    subprocess.run(["cp", "-a", f"{find_folder(lab, 'shop_data')}/.", data], check=True)
    assert "never overwritten" in shop.deploy("--import ./data", code=1)
    shop.run("volume rm --force shop_data")
    assert "./data holds a database" in shop.deploy(code=1)

    command = "stack deploy -c compose.yaml --import ./data shop"
    with limit_upload(lab.outside, "8mbit"), shop.start(command) as process:
        until(lambda: any(v.mountpoint for v in lab.client.volumes.list().volumes))
        until(lambda: any(find_folder(lab, "shop_data").iterdir()), saying="files arrive")
        process.kill()
    assert "only partly been imported" in shop.deploy(code=1)
    assert all("import" in view.service.name for view in lab.client.services.list())

    shop.deploy("--import ./data")
    assert shop.count_rows() == 2
    assert {view.service.name for view in lab.client.services.list()} == {"shop_db", "shop_web"}
    copied, original = find_folder(lab, "shop_data").stat(), data.stat()
    assert (copied.st_uid, copied.st_mode) == (original.st_uid, original.st_mode) == (999, 0o40700)


def count_sent_bytes(lab: Lab) -> int:
    (link,) = json.loads(lab.outside.run("ip -json -stats link show eth0"))
    return link["stats64"]["tx"]["bytes"]


@pytest.mark.parametrize("token", ["deployer"], indirect=True)
def test_large_site_is_sent_once_and_then_only_its_changes(shop: Checkout):
    lab, rng = shop.lab, random.Random(1)
    shop.write({f"site/{n % 50}/{n}.html": rng.randbytes(20_000).hex() for n in range(5_000)})
    shop.write({"site/private/tls.key": MARKER})
    sent: list[int] = []
    for page in ("first", "x" * 40_000):
        shop.write({"site/index.html": page})
        before, started = count_sent_bytes(lab), time.monotonic()
        shop.deploy()
        sent.append(count_sent_bytes(lab) - before)
        print(f"Sent {sent[-1]} bytes, and took {time.monotonic() - started:.1f} s.")
        assert shop.read_pages("") == {page}
    assert sent[0] > 200_000_000 > 200_000 > sent[1]
    assert shop.read_pages("49/4999.html") == {(shop.folder / "site/49/4999.html").read_text()}
    assert "Nothing to do" in shop.run("stack deploy --plan -c compose.yaml shop")
    shop.run("image prune --force")
    shop.run("stack rollback shop")
    assert shop.read_pages("") == {"first"}
    assert shop.read_pages("private/tls.key") == {MARKER}
    for node in lab.nodes[1:]:
        assert node.shell(f"grep -rlsD skip {MARKER} {STATE} || true") == ""


WRITABLE = """services:
  app:
    image: nginx
    healthcheck: {test: "true", interval: 300ms}
    deploy:
      labels: {swarm.volumes.multi-writer: "true"}
      update_config: {order: start-first, monitor: 1s, failure_action: rollback}
    volumes: [./app:/app, ./state.db:/state.db, ./link:/link:ro]
"""


@pytest.mark.parametrize("lab", ["oci", "docker"], indirect=True)
def test_writable_paths_keep_data_and_get_edits(shop: Checkout):
    def run(script: str, code: int = 0) -> str:
        return shop.run(f"exec shop_app.1 sh -c '{script}'", code)

    shop.write({"compose.yaml": WRITABLE, "state.db": "", "link/page": "linked "})
    shop.write({"app/code": "1 ", "app/settings": "ours ", "app/.env": MARKER})
    (shop.folder / "app/.env").chmod(0o600)
    (shop.folder / "link/current").symlink_to("page")
    assert "add :ro to free it" in shop.deploy()
    run("echo -n theirs >/app/settings && echo -n row >/state.db && echo >/app/upload")
    assert "Read-only" in run("echo >/link/new", code=1)
    run("busybox chown -R 33 /app")
    shop.write({"app/code": "2 "})
    assert ":ro" not in shop.deploy()
    everything = "cat /link/current /app/code /app/settings /app/upload /state.db"
    assert run(everything) == "linked 2 theirs\nrow"
    assert run("busybox stat -c %a,%u /app/.env; cat /app/.env") == f"600,33\n{MARKER}"

    (old,) = shop.lab.wait_for_tasks("shop_app", 1)
    shop.write({"app/code": "3 ", "compose.yaml": WRITABLE.replace('"true", i', '"false", i')})
    shop.deploy(code=1)
    until(lambda: run(everything) == "linked 2 theirs\nrow", saying="the old task has its files")
    assert shop.lab.wait_for_tasks("shop_app", 1)[0].id == old.id
    shop.write({"compose.yaml": WRITABLE})

    home = find_volume(shop.lab, "shop_app").hostname
    new_home = next(node.name for node in shop.lab.nodes[1:] if node.name != home)
    shop.run(f"volume move --to {new_home} shop_app")
    shop.deploy()
    assert run(everything) == "linked 3 theirs\nrow"
    shop.run("stack rollback shop")
    assert run(everything) == "linked 2 theirs\nrow"

    shop.write({"app/code": "2 ", "app/settings": "new "})
    assert "--overwrite ./app/settings`" in shop.deploy(code=1)
    one_off = "compose -p shop -f compose.yaml run --rm -T --entrypoint cat app /app/code"
    assert "without your version of ./app/settings" in shop.run(one_off, code=1)
    assert "./app/settings isn't applied" in shop.deploy("--keep ./app/settings")
    assert "./app/settings isn't applied" in shop.run(one_off)
    assert run(everything) == "linked 2 theirs\nrow"
    shop.deploy("--overwrite ./app/settings")
    assert run(everything) == "linked 2 new \nrow"
    run("echo -n again >/app/settings")
    assert "keeps its version of ./app/settings" in shop.run("stack rollback --to 1 shop")
    assert run(everything) == "linked 1 again\nrow"


def test_most_secrets_start_and_old_versions_go(shop: Checkout):
    text = "services: {web: {image: nginx, volumes: ['./many:/many:ro']}}"
    size = SENT_SECRET_BYTES_MAX // SENT_SECRETS_MAX
    shop.write({f"many/{n % 20}/{n}": "x" * size for n in range(SENT_SECRETS_MAX)})
    shop.write({"compose.yaml": text})
    shop.deploy()
    assert (
        int(shop.run("exec shop_web.1 sh -c 'cat /many/*/* | busybox wc -c'"))
        == size * SENT_SECRETS_MAX
    )

    counts: list[int] = []
    for number in range(30):
        shutil.rmtree(shop.folder / "many")
        shop.write({"many/same": f"{number}", f"many/new-{number}": ""})
        shop.run("stack deploy -d -q -c compose.yaml shop")
        shop.lab.wait_for_tasks("shop_web", 1)
        counts.append(len(shop.lab.client.secrets.list()))
    print(counts)
    assert counts[-1] <= counts[-10]


@pytest.mark.parametrize("lab", ["docker"], indirect=True)
def test_files_and_imports_work_on_docker(shop: Checkout):
    shop.write({"uploads/a": "imported", "group": "postgres:x:999:\n"})
    os.chown(shop.folder / "uploads", 7, 8)
    mounts = ("./uploads:/up", "./uploads/new:/new", "./group:/etc/group")
    shop.write({"compose.yaml": COMPOSE + "".join(f"      - {mount}\n" for mount in mounts)})
    shop.deploy("--import ./uploads --import ./group")
    assert (shop.read_pages(""), shop.count_rows()) == ({"first"}, 1)
    assert shop.run("exec shop_web.1 ls /etc/nginx/conf.d") == "site.conf\n"
    assert "Read-only" in shop.run("exec shop_web.1 sh -c 'echo >/www/new'", code=1)
    script = "echo >>/etc/group && echo b >/new/b; cat /up/a /up/new/b; busybox stat -c %u:%g /up"
    assert shop.run(f"exec shop_db.1 sh -c '{script}'") == "importedb\n7:8\n"
