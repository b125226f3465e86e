"""A real Traefik serves a site with a database. Commands, messages and pages tell its state."""

import json
import os
import time
from contextlib import ExitStack

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser import summary_of
from tests.support.https.site import DOMAIN, start_site
from tests.support.linux.namespaces import enter_network
from tests.support.loopback.webhook import serve_webhook
from tests.support.needs import needs
from tests.support.networks.lab import IMAGE
from tests.support.waiting import until

pytestmark = [needs("traefik"), pytest.mark.timeout(900), pytest.mark.xdist_group("sites")]

URL = f"https://{DOMAIN}"
PROGRAM = """
import http.server, os, socket, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        status = 200 if self.path == "/up" else int(os.environ["STATUS"])
        try:
            socket.create_connection(("db", 80), 2).close()
        except OSError as error:
            print("can't reach the database:", error, file=sys.stderr)
            status = 500
        self.send_response(status)
        self.send_header("Location", "/login")
        self.end_headers()
http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""


class Shop:
    def __init__(self, site, webhook) -> None:
        self.site, self.lab, self.webhook = site, site.lab, webhook

    def deploy(
        self, status=200, port=8000, migration="true", labels=(), order="", **domain_keys
    ) -> tuple[int, str]:
        """Return the command's exit code and output."""
        common = {"image": IMAGE, "volumes": ["/usr:/usr:ro"], "stop_signal": "SIGKILL"}
        common["environment"] = {"TASK_ID": "any"}
        after_migration = {"migrate": {"condition": "service_completed_successfully"}}
        app = common | {"environment": {"STATUS": status, "TASK_ID": migration}}
        app |= {"depends_on": after_migration}
        domain = {"name": DOMAIN, "port": port, **domain_keys}
        services = {
            "db": common | {"deploy": {"placement": {"constraints": ["node.hostname==n4"]}}},
            "migrate": common | {"command": ["sh", "-c", migration]},
            "worker": app,
            "web": app
            | {"command": ["/usr/bin/python3", "-c", PROGRAM], "x-domains": [domain]}
            | {
                "deploy": {
                    "labels": [*labels],
                    "placement": {"constraints": ["node.role==manager"]},
                    **({"update_config": {"order": order}} if order else {}),
                }
            },
        }
        file = self.site.write_compose_file("shop", services=services)
        text = self.lab.swarmctl(f"stack deploy -c {file} shop 2>&1; echo $?")
        print(text)
        output, _, code = text.strip().rpartition("\n")
        return int(code), output

    def await_message(self, words: str) -> str:
        began = time.monotonic()
        until(
            lambda: any(words in text for text in self.webhook.messages), 120, "the message comes"
        )
        print(f"after {time.monotonic() - began:.0f} s:", json.dumps(self.webhook.messages))
        return next(text for text in self.webhook.messages if words in text)


@pytest.fixture(scope="module")
def lab_with_webhook():
    with start_site(workers=1) as site, ExitStack() as stack:
        site.authority.start()
        site.deploy_traefik()
        with enter_network(site.lab.outside.process):
            webhook = stack.enter_context(serve_webhook(site.lab.outside.address))
        site.lab.client.channels.create("ops", webhook.url)
        yield Shop(site, webhook)


@pytest.fixture
def shop(lab_with_webhook):
    assert lab_with_webhook.deploy()[0] == 0
    # A site that goes down again before its "Resolved" was sent gets no second message.
    channels = lab_with_webhook.lab.client.channels
    until(lambda: not channels.get("ops").notices, saying="all problems are reported as resolved")
    lab_with_webhook.webhook.messages.clear()
    return lab_with_webhook


@pytest.fixture
def look(shop, open_dashboard, tmp_path):
    """Return the stack's page, after checking that it shows one problem with these texts."""
    hosts = ",".join(f"unix://{node.socket}" for node in shop.lab.managers)
    with open_dashboard(os.environ | {"SWARM_HOST": hosts}) as page:

        def expect_problem(picture: str, *texts: str):
            page.goto("/stacks/shop")
            expect(page.locator("ul.problems > li")).to_have_count(1)
            for text in texts:
                expect(page.locator("ul.problems > li")).to_contain_text(text)
            verdict = shop.lab.swarmctl("explain stack shop").partition("\n")[0]
            expect(summary_of(page).locator("p").first).to_have_text(verdict.replace("`", ""))
            page.screenshot(path=tmp_path / f"{picture}.png", full_page=True)
            return page

        yield expect_problem


@pytest.mark.parametrize("status", [401, 404, 302])
def test_site_that_answers_below_500_is_fine(shop, status):
    code, output = shop.deploy(status)
    assert code == 0
    assert f"serves {URL}.\n  Survives" in output
    assert f"{URL} answers {status}" in shop.lab.swarmctl("explain stack shop")


def test_old_task_stays_if_the_new_one_answers_500(shop):
    code, output = shop.deploy(500)
    assert code == 1
    assert f"port 8000 answers 500 for {DOMAIN}/." in output
    assert f"{URL} answers 200" in shop.lab.swarmctl("explain stack shop")
    assert shop.deploy(500, labels=["swarm.site.check=/up"])[0] == 0


def test_release_that_answers_500_fails(shop, look):
    code, output = shop.deploy(500, order="stop-first")
    assert code == 1
    assert f"shop: doesn't work, because {URL} answers 500." in output
    assert '"GET / HTTP/1.1" 500' in output
    look("answers-500", f"{URL} answers 500.", "has failed.", "No release is", "GET / HTTP/1.1")
    assert shop.deploy(500, order="stop-first")[0] == 1
    assert f"serves {URL}" in shop.lab.swarmctl("stack rollback shop")
    assert "shop" not in shop.lab.swarmctl("explain cluster")


def test_failed_migration_is_one_problem(shop, look):
    code, output = shop.deploy(migration="echo column notes exists; exit 1")
    assert code == 1
    assert f"still serves {URL}." in output
    page = look("failed-release", "still serves", "column notes exists", "shop_web, shop_worker")
    expect(page.get_by_role("list", name="Releases").locator("li").first).to_contain_text("failed")


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"port": 8001}, "port is 8001, but the program listens on 8000"),
        ({"middlewares": ["missing"]}, "lacks its route"),
    ],
)
def test_domain_that_misses_its_program_fails(shop, change, reason):
    code, output = shop.deploy(**change)
    assert code == 1
    assert reason in output


def test_stopped_database_sends_a_message_with_the_domain(shop, look):
    shop.lab.swarmctl("service scale shop_db=0")
    assert "Service shop_db is stopped." in shop.await_message(f"{URL} answers 500")
    look("site-down", f"{URL} answers 500.", "shop_db is stopped")
    explained = shop.lab.swarmctl("explain stack shop")
    print(explained)
    assert "can't reach the database" in explained
    shop.lab.swarmctl("service scale shop_db=1")
    shop.await_message(f"Resolved: Service shop_web: {URL} answers 500")


def test_dead_machine_is_named_as_the_cause(shop, look):
    with shop.lab.nodes[-1].cut_off(*shop.lab.managers):
        assert "shop_db, whose node n4 is down." in shop.await_message(f"{URL} answers 500")
        look("machine-down", "shop_db, whose node n4 is down.")
        print(shop.lab.swarmctl("explain stack shop"))
