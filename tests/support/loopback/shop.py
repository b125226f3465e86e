"""Deploy a copy of examples/shop on a local cluster, and send it customers."""

from __future__ import annotations

import http.client
import json
import re
import shutil
import threading
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.support.images.debian import write_shop_images
from tests.support.loopback.cluster import Cluster
from tests.support.needs import needs
from tests.support.paths import EXAMPLES
from tests.support.waiting import until

PORT = 8091
SHOP_MARKS = [needs("dockerd", "postgresql", "python3-psycopg2"), pytest.mark.timeout(600)]
STACK_DEPLOY = "stack deploy -q -c {folder}/compose.yaml shop"
APP = {"shop_migrate", "shop_web"}


def load_shop_images(cluster: Cluster, scratch: Path) -> None:
    """Load stand-ins for the images that the shop would pull."""
    for archive in write_shop_images(scratch):
        cluster.do("image", "load", "-i", str(archive))
    archive.unlink()


def copy_shop(folder: Path, source: Path = EXAMPLES / "shop") -> Path:
    """Copy the shop as `git clone` would, with new times. Return the folder."""
    return shutil.copytree(source, folder, copy_function=shutil.copy)


def request_page(address: str, method: str = "GET", path: str = "/") -> str:
    """Return a page of the shop. Raise OSError or HTTPException if the request fails."""
    with closing(http.client.HTTPConnection(address, PORT, timeout=30)) as connection:
        connection.request(method, path)
        answer = connection.getresponse()
        if answer.status >= 300:
            raise http.client.HTTPException(f"{method} {path}: status {answer.status}")
        return answer.read().decode()


def read_title(address: str) -> str:
    return re.findall("<h1>(.*)</h1>", request_page(address))[0]


def count_sold(address: str) -> int:
    return sum(map(int, re.findall(r"(\d+) sold", request_page(address))))


def read_demo_outcome(output: str) -> tuple[str, str]:
    """Return the database's old and new node from the output of deploy/demo/story.py."""
    (victim,) = re.findall(r"^(\S+) has the database, and leads", output, re.MULTILINE)
    (home,) = re.findall(r"Its database now runs on (\S+)\.", output)
    assert re.search(r"It has [1-9]\d* of the \d+ orders", output)
    return victim, home


@dataclass
class Visits:
    """The titles that customers have seen, their accepted orders, and their failed requests."""

    titles: set[str] = field(default_factory=set[str])
    orders: list[str] = field(default_factory=list[str])
    failures: list[str] = field(default_factory=list[str])


@contextmanager
def send_customers(addresses: Sequence[str]) -> Generator[Visits]:
    """Read the shop's page and place orders at each address, until the block ends."""
    visits, over = Visits(), threading.Event()

    def visit(address: str) -> None:
        while not over.wait(0.2):
            try:
                visits.titles.add(read_title(address))
                visits.orders.append(request_page(address, "POST", "/order/1"))
            except (OSError, http.client.HTTPException) as error:
                visits.failures.append(f"{address}: {error!r}")

    threads = [threading.Thread(target=visit, args=(address,)) for address in addresses]
    for thread in threads:
        thread.start()
    try:
        yield visits
    finally:
        over.set()
        for thread in threads:
            thread.join()


class ShopReleases:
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
