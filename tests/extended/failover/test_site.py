"""examples/shop gets uploads, Redis, a worker and a domain. Each machine loses its power once."""

from __future__ import annotations

import shutil
import ssl
import time
from pathlib import Path

import pytest

from deploy.demo.images import write_image
from swarm.model.failover import COPY_PERIOD_S
from tests.support.https.site import DOMAIN, HttpsSite, start_site
from tests.support.https.visitor import Visitor
from tests.support.images.debian import write_shop_images
from tests.support.loopback.shop import copy_shop
from tests.support.needs import POOL, find_program, needs
from tests.support.networks.lab import Lab, Node
from tests.support.networks.power import boot_on_disk, expose_identity
from tests.support.volumes.failovers import (
    APP,
    CONNECT_TIMEOUT_S,
    Customers,
    await_standby,
    note,
    show,
    without_power,
)
from tests.support.volumes.transfers import check_logs
from tests.support.waiting import until

pytestmark = [needs(*POOL, "redis-server", "caddy", "traefik"), pytest.mark.timeout(1800)]

_ADDITIONS = """
services:
  web:
    command: python3 orders_app.py web
    environment: {QUEUE: redis}
    volumes: [uploads:/uploads]
    x-domains: [DOMAIN:8000]
    deploy: !reset {}
  worker:
    extends: {file: compose.yaml, service: migrate}
    command: python3 orders_app.py worker
    restart: unless-stopped
    depends_on: [redis]
  redis:
    image: redis:7
    restart: unless-stopped
volumes:
  uploads:
"""


def write_redis_image(archive: Path, reference: str) -> None:
    # The program acts on the name by which it is called.
    program = shutil.which("redis-server") or find_program("redis-server")
    config = {
        "Cmd": [program, "--protected-mode", "no", "--dir", "/data"],
        "Volumes": {"/data": {}},
    }
    write_image(archive, reference, [Path(program)], {}, config)


def deploy_shop(site: HttpsSite, folder: Path) -> None:
    write_redis_image(redis := folder / "redis.image", "redis:7")
    for archive in (*write_shop_images(folder), redis):
        site.lab.swarmctl(f"image load <{archive}")
    shop = copy_shop(folder / "shop")
    shutil.copy(APP, shop / "app")
    with (shop / "app/Dockerfile").open("a") as dockerfile:
        dockerfile.write("USER root\n")
    (shop / "more.yaml").write_text(_ADDITIONS.replace("DOMAIN", DOMAIN))
    files = f"-c {shop}/compose.yaml -c {shop}/more.yaml"
    note(site.lab.swarmctl(f"stack deploy -q {files} shop 2>&1"))


def lose_machine(lab: Lab, customers: Customers, name: str) -> None:
    with customers.ordering():
        home, standby = await_standby(lab)
        time.sleep(COPY_PERIOD_S)
        node = next(node for node in lab.nodes if node.name == name)
        survivor = next(other for other in lab.nodes if other != node)
        show(survivor, "stack ps shop --filter desired-state=running")
        with without_power(lab, node):
            if node == home:
                customers.check_failover(node, f"{name} has the data")
            else:
                time.sleep(2 * COPY_PERIOD_S)
                customers.await_acks(node)
                assert customers.list_lost(survivor) == []
                role = "is the standby" if node == standby else "has no data"
                note(f"{name} {role}: gap {customers.measure_gap_s(node):.1f} s")
            number, since = customers.acks[-1].number, time.monotonic()
            until(
                lambda: (customers.request(survivor, "GET /shipped") or 0) >= number,
                saying="the worker ships new orders",
            )
            note(f"The worker has caught up after {time.monotonic() - since:.1f} s more")
    note(f"With the machine's return: gap {customers.measure_gap_s(node):.1f} s")


def test_site_returns_after_each_machine_loses_its_power(tmp_path: Path) -> None:
    with start_site(workers=0, start_node=boot_on_disk) as site:
        lab = site.lab
        for node in lab.nodes:
            expose_identity(node)
        lab.swarmctl("swarm update --failover 40s")
        site.authority.start()
        site.deploy_traefik()
        deploy_shop(site, tmp_path)
        tls = ssl.create_default_context(cafile=site.authority.root)
        visitor = Visitor(lab.outside.process, DOMAIN, tls)

        def connect(node: Node):
            return visitor.connect_tls(node.address, timeout_s=CONNECT_TIMEOUT_S)

        # The data is lost twice with its node.
        home, standby = await_standby(lab)
        (third,) = (node for node in lab.nodes if node not in (home, standby))
        for node in (home, third, standby):
            lose_machine(lab, Customers(lab, connect), node.name)
        check_logs(lab)


def start_without_loop_devices(node: Node, runtime: str) -> None:
    node.shell("mount --bind /dev/null /dev/loop-control")
    node.shell("mount -o remount,bind,nodev /dev/loop-control")
    node.start_swarmd(runtime)


def test_site_runs_on_nodes_that_cant_have_a_pool(tmp_path: Path) -> None:
    with start_site(workers=0, start_node=start_without_loop_devices) as site:
        lab, lack = site.lab, "the machine has no loop devices"
        site.authority.start()
        site.deploy_traefik()
        deploy_shop(site, tmp_path)
        assert lack in lab.swarmctl("explain cluster || true")
        assert lack in lab.swarmctl("drill || true")
        assert [node.read_log().count(lack) for node in lab.nodes] == [1, 1, 1]
