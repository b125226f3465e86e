"""Deploy a copy of examples/shop on a local cluster, and send it customers."""

from __future__ import annotations

import http.client
import re
import shutil
import threading
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.images.debian import write_debian_image, write_postgres_image
from tests.support.loopback.cluster import Cluster
from tests.support.paths import EXAMPLES

PORT = 8091


def load_shop_images(cluster: Cluster, scratch: Path) -> None:
    """Load stand-ins for the images that the shop would pull."""
    archive = scratch / "image.tar"
    for write, name in (
        (write_postgres_image, "postgres:17"),
        (write_debian_image, "debian:13-slim"),
    ):
        write(archive, name)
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
