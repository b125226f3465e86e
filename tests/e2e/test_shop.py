"""A good and a bad release of examples/shop, while customers order. extended/shop has more."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.loopback.shop import (
    copy_shop,
    count_sold,
    load_shop_images,
    read_title,
    send_customers,
)
from tests.support.needs import needs
from tests.support.waiting import until

pytestmark = [needs("dockerd", "postgresql", "python3-psycopg2"), pytest.mark.timeout(600)]

STACK_DEPLOY = "stack deploy -q --detach=false -c {folder}/compose.yaml shop"
APP = {"shop_migrate", "shop_web"}


class Shop:
    """Deploys the files in `folder` with one command, through one of the managers."""

    def __init__(self, cluster: Cluster, folder: Path, command: str) -> None:
        self.cluster, self.folder, self.command = cluster, copy_shop(folder), command
        self.host = cluster.hosts()[0]

    def edit(self, name: str, old: str, new: str) -> None:
        text = (self.folder / name).read_text()
        assert old in text
        (self.folder / name).write_text(text.replace(old, new, 1))

    def set_migration(self, name: str, sql: str) -> None:
        (self.folder / "app/migrations" / name).write_text(sql)

    def release(self, *, builds: bool, code: int = 0, command: str = "") -> tuple[set[str], str]:
        """Plan and deploy. Return the services that got new tasks, and the command's errors."""
        words = ["-H", self.host, *(command or self.command).format(folder=self.folder).split()]
        planned = self.cluster.run(*words, "--plan", "--format=json")
        assert planned.stdout, planned.stderr
        plan = json.loads(planned.stdout)
        assert planned.returncode == (2 if plan["Changes"] else 0)
        tasks, images = self.list_tasks(), self.list_images()
        done = self.cluster.run(*words)
        assert (done.returncode, done.stdout) == (code, ""), done.stderr
        assert bool(plan["Builds"]) == bool(self.list_images() - images) == builds
        started = {name for task, name in self.list_tasks().items() if task not in tasks}
        expected = {task["Service"] for task in plan["Start"]}
        # A plan assumes that everything works.
        assert started == expected if code == 0 else started <= expected
        return started, done.stderr

    def list_tasks(self) -> dict[str, str]:
        """Map the id of each task to the name of its service."""
        with self.cluster.connect() as client:
            return {view.task.id: view.task.service_name for view in client.tasks.list()}

    def list_images(self) -> set[str]:
        with self.cluster.connect() as client:
            return {image.id for image in client.images.list()}


def await_title(addresses: Sequence[str], title: str) -> None:
    def is_shown() -> bool:
        with suppress(OSError):
            return {read_title(address) for address in addresses} == {title}
        return False

    until(is_shown, saying=title)


def test_release_and_rollback_fail_no_request(clusters: Clusters, tmp_path: Path) -> None:
    cluster = clusters.up(2, 0, "oci")
    load_shop_images(cluster, tmp_path)
    shop = Shop(cluster, tmp_path / "shop", STACK_DEPLOY)
    addresses = [cluster.address(name) for name in cluster.nodes()]
    assert shop.release(builds=True)[0] == {"shop_db", *APP}
    await_title(addresses, "The shop")

    with send_customers(addresses) as visits:
        shop.edit("app/web.py", '"The shop"', '"Good"')
        assert shop.release(builds=True)[0] == APP
        cluster.do("stack", "promote", "shop")
        await_title(addresses, "Good")
        servers = cluster.running("shop_web")

        shop.set_migration("002-new.sql", "DROP TABLE misspelled")
        started, errors = shop.release(builds=True, code=1)
        assert started == {"shop_migrate"}
        assert 'table "misspelled" does not exist' in errors
        assert cluster.running("shop_web") == servers

        first = cluster.do("stack", "history", "-q", "shop").split()[-1]
        rollback = f"stack rollback -q --to {first} shop"
        assert shop.release(builds=False, command=rollback)[0] == {"shop_web"}
        await_title(addresses, "The shop")

    assert visits.failures == []
    assert count_sold(addresses[0]) == len(visits.orders) > 0
