"""Traefik keeps its connections, prefers a near replica, and shows a page while a site is down."""

from __future__ import annotations

import http.client
import json
import threading
import time
from collections import Counter
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser import run_chromium
from tests.support.https import kept_app
from tests.support.https.site import HttpsSite, start_site
from tests.support.https.visitor import Visitor
from tests.support.linux.namespaces import enter_network
from tests.support.needs import needs
from tests.support.networks.lab import IMAGE, deploy
from tests.support.waiting import WAIT_S, until

pytestmark = [pytest.mark.timeout(400), pytest.mark.xdist_group("connections")]

ONE_PER_NODE = {"replicas": 3, "placement": {"preferences": [{"spread": "node.id"}]}}


class Reply(NamedTuple):
    status: int
    text: str
    retry_after: str | None

    @property
    def is_outage_page(self) -> bool:
        return (self.status, self.retry_after) == (503, "10") and "back soon" in self.text


class Shop:
    """A stack with one site. Its visitors come to the first node, as behind a floating address."""

    def __init__(self, site: HttpsSite, name: str) -> None:
        self.lab, self.name, self.domain = site.lab, name, f"{name}.example.com"
        site.point_domain(self.domain)

    def deploy(self, colour: str, start_s: float = 0, **keys: object) -> None:
        web = {
            "image": IMAGE,
            "entrypoint": ["/usr/bin/python3", "-c", Path(kept_app.__file__).read_text()],
            "environment": {"TASK_ID": "{{.Task.ID}}", "COLOUR": colour, "START_S": start_s},
            "volumes": ["/usr:/usr:ro"],
            # The program gets no chance to finish a request.
            "stop_signal": "SIGKILL",
            "stop_grace_period": "1s",
            "x-domains": [f"{self.domain}:3000"],
            "deploy": keys,
        }
        deploy(self.lab, self.name, json.dumps({"services": {"web": web}}))

    def ask(self, query: str = "", method: str = "GET") -> Reply:
        visitor, body = Visitor(self.lab.outside.process, self.domain), "order" * (method == "POST")
        head = f"{method} /?{query} HTTP/1.1\r\nHost: {self.domain}\r\nContent-Length: {len(body)}"
        with visitor.connect_tls(self.lab.nodes[0].address, timeout_s=WAIT_S) as connection:
            connection.sendall(f"{head}\r\n\r\n{body}".encode())
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                text = response.read().decode()
                return Reply(response.status, text, response.headers["Retry-After"])

    def count_answers(self, word: int, count: int, method: str = "GET") -> Counter[str]:
        return Counter(self.ask(method=method).text.split()[word] for _ in range(count))

    def await_reuse(self) -> None:
        until(lambda: len(self.count_answers(2, 5)) == 1, saying="Traefik reuses a connection")

    @contextmanager
    def visited(
        self, clients: int, pause_s: float = 0, work_s: float = 0.1
    ) -> Generator[list[Reply]]:
        """Send GETs and POSTs during the block. Each client rests for `pause_s` after an answer."""
        replies, over = list[Reply](), threading.Event()

        def visit(number: int) -> None:
            while not over.wait(pause_s):
                replies.append(self.ask(f"pause={work_s}", ("GET", "POST")[number % 2]))

        with ThreadPoolExecutor(clients) as pool:
            visits = pool.map(visit, range(clients))
            try:
                until(lambda: len(replies) > 2 * clients, saying="the visitors are served")
                yield replies
            finally:
                over.set()
            list(visits)


@pytest.fixture(scope="module")
def site() -> Iterator[HttpsSite]:
    with start_site(workers=0) as site:
        site.authority.start()
        site.deploy_traefik()
        yield site


@pytest.fixture
def shop(site: HttpsSite, request: pytest.FixtureRequest) -> Iterator[Shop]:
    shop = Shop(site, f"shop{abs(hash(request.node.name)) % 10**6}")
    yield shop
    site.lab.swarmctl(f"stack rm {shop.name}")


def test_near_replica_serves_until_it_is_busy(shop: Shop) -> None:
    shop.deploy("blue", **ONE_PER_NODE)
    near, *others = (task.id for task in shop.lab.wait_for_tasks(f"{shop.name}_web", 3))
    shop.await_reuse()
    for method in ("GET", "POST"):
        assert shop.count_answers(0, 20, method) == {near: 20}
        assert len(shop.count_answers(2, 20, method)) < 5
    # The requests are slow, so all clients have one in progress even on a busy machine.
    with shop.visited(32, work_s=2) as replies:
        until(lambda: len(replies) > 200, saying="200 requests end")
        counts = Counter(reply.text.split()[0] for reply in replies)
        assert min(counts[one] for one in (near, *others)) > counts.total() / 6, counts
        shop.lab.scale_service(f"{shop.name}_web", 4)
        until(lambda: len({one.text.split()[0] for one in replies[-100:]}) == 4)
    assert {reply.status for reply in replies} == {200}


def test_near_replica_that_refuses_is_avoided(shop: Shop) -> None:
    shop.deploy("blue", **ONE_PER_NODE)
    shop.await_reuse()
    deaf = shop.ask("close=1&stream=1").text.split()[0]
    time.sleep(kept_app.Page.timeout)
    for method in ("POST", "GET"):
        counts = shop.count_answers(0, 5, method)
        assert counts.keys() <= {t.id for t in shop.lab.list_rows(f"{shop.name}_web")} - {deaf}


def test_canary_keeps_its_share(shop: Shop) -> None:
    for colour in ("blue", "green"):
        shop.deploy(colour, labels={"swarm.canary": "1"}, **ONE_PER_NODE)
    assert 20 <= shop.count_answers(1, 90)["green"] <= 40


@pytest.mark.parametrize(("clients", "pause_s"), [(16, 0), (2, 0.4)])
@pytest.mark.parametrize(("replicas", "order"), [(3, "start-first"), (1, "stop-first")])
def test_update_fails_no_request(
    shop: Shop, replicas: int, order: str, clients: int, pause_s: float
) -> None:
    keys = {"replicas": replicas, "update_config": {"order": order}}
    shop.deploy("blue", **keys)
    shop.await_reuse()
    with shop.visited(clients, pause_s) as replies:
        shop.deploy("green", start_s=3, **keys)
        until(lambda: "green" in replies[-1].text, saying="the new version serves")
    assert [reply for reply in replies if reply.status != 200] == []
    assert {reply.text.split()[3] for reply in replies} == {"-", "order"}


def test_errors_of_the_application_pass_unchanged(shop: Shop) -> None:
    shop.deploy("blue")
    for status, method, query in product((500, 502, 503, 504), ("GET", "POST"), ("", "&stream=1")):
        reply = shop.ask(f"status={status}{query}", method)
        assert (reply.status, reply.retry_after) == (status, None)
        assert reply.text.split()[1] == "blue"


def test_site_without_a_task_has_a_page(shop: Shop) -> None:
    shop.deploy("blue")
    shop.await_reuse()
    with shop.visited(1) as replies:
        shop.lab.swarmctl(f"service scale {shop.name}_web=0")
        until(lambda: shop.ask().is_outage_page, saying="the page appears")
    assert [one for one in replies if not (one.is_outage_page or one.status == 200)] == []
    assert shop.ask(method="POST").is_outage_page
    shop.lab.swarmctl(f"service scale {shop.name}_web=1")
    assert shop.ask().status == 200


def test_program_that_has_closed_its_port_has_a_page(shop: Shop) -> None:
    shop.deploy("blue")
    shop.ask("close=1&stream=1")
    until(lambda: shop.ask().status != 200, saying="the program has closed its port")
    assert shop.ask().is_outage_page
    assert "no container accepts" in shop.lab.swarmctl(f"explain stack {shop.name}")


def test_site_on_a_lost_machine_has_a_page(shop: Shop) -> None:
    shop.deploy("blue", placement={"constraints": ["node.hostname==n3"]})
    shop.await_reuse()
    with shop.lab.nodes[2].cut_off():
        assert shop.ask().is_outage_page
        until(lambda: shop.ask(method="POST").is_outage_page, saying="a POST gets the page")
    shop.lab.wait_for_nodes()
    until(lambda: shop.ask().status == 200, saying="the site is back")


@needs("chromium")
def test_browser_returns_to_the_site_by_itself(shop: Shop, tmp_path: Path) -> None:
    shop.deploy("blue")
    shop.lab.swarmctl(f"service scale {shop.name}_web=0")
    flags = f"--host-resolver-rules=MAP * {shop.lab.nodes[0].address}", "--no-proxy-server"
    with enter_network(shop.lab.outside.process), run_chromium(*flags) as browser:
        page = browser.new_page(ignore_https_errors=True)
        assert page.goto(f"https://{shop.domain}/cart").status == 503
        expect(page.get_by_role("heading")).to_have_text("We'll be back soon")
        page.screenshot(path=tmp_path / "light.png")
        page.emulate_media(color_scheme="dark")
        page.set_viewport_size({"width": 375, "height": 667})
        page.screenshot(path=tmp_path / "dark.png")
        shop.lab.swarmctl(f"service scale {shop.name}_web=1")
        expect(page.locator("body")).to_contain_text("blue")


def test_own_page_replaces_ours(site: HttpsSite, shop: Shop) -> None:
    shop.deploy("blue")
    shop.lab.swarmctl(f"service scale {shop.name}_web=0")
    (page := shop.lab.outside.path("/run/page.html")).write_text("<p>Gleich zurück</p>")
    site.deploy_traefik(f"OUTAGE_PAGE={page}")
    until(lambda: shop.ask() == (503, page.read_text(), "10"), saying="the own page appears")
    site.deploy_traefik("OUTAGE_PAGE=")
    until(lambda: shop.ask().is_outage_page, saying="our page is back")
