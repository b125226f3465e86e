"""People log in to the dashboard in a real browser, and get only what their users may see."""

from contextlib import ExitStack, contextmanager

import pytest
from playwright.sync_api import expect

from swarm import api
from tests.support.dashboard.browser import TIMEOUT_MS, WINDOW, edit_definition, press
from tests.support.dashboard.fixtures import browser, enter_quiet_network
from tests.support.dashboard.server import run_dashboard, write_certificate
from tests.support.users import create_user
from tests.support.waiting import until

__all__ = ["browser", "enter_quiet_network"]

MARKER = "hunter2-marker"
STACK = f"""
services:
  web:
    image: swarm/demo
    command: [sh, -c, "echo {MARKER}; exec sleep 1000"]
    environment: [A={MARKER}]
    healthcheck: {{test: "echo {MARKER}", interval: 1s}}
    configs: [notes]
    secrets: [key]
    volumes: ["data:/{MARKER}"]
  broken:
    image: swarm/demo
    entrypoint: [/{MARKER}]
configs:
  notes: {{content: {MARKER}}}
volumes:
  data:
secrets:
  key: {{file: key}}
"""
# A hostile page makes these calls, which the dashboard's own pages wouldn't offer.
ASK_ANYWAY = """async (calls) => {
  const { open } = await import("/static/socket.js");
  const ask = ([method, request]) => new Promise((done) =>
    open(method, request, () => done("answered")).ended.catch((error) => done(error.message)));
  return Promise.all(Object.entries(calls).map(ask));
}"""


@pytest.mark.timeout(600)
def test_each_person_sees_and_changes_only_their_own(
    clusters, browser, enter_quiet_network, tmp_path
):
    @contextmanager
    def log_in(token):
        """Yield a page, and the list of all messages that its WebSockets receive."""
        frames, errors = [], []
        options = {"viewport": WINDOW, "base_url": dashboard.url, "ignore_https_errors": True}
        with browser.new_context(**options) as context:
            context.set_default_timeout(TIMEOUT_MS)
            context.on("weberror", lambda event: errors.append(event.error.stack))
            page = context.new_page()
            page.on(
                "websocket", lambda one: one.on("framereceived", lambda text: frames.append(text))
            )
            page.goto("/")
            page.get_by_label("Your token").fill(token[:-9])
            press(page, "Log in")
            expect(page.get_by_role("alert")).to_contain_text("damaged or incomplete")
            page.screenshot(path=tmp_path / "login.png")
            page.get_by_label("Your token").fill(token)
            press(page, "Log in")
            expect(page.get_by_role("heading", name="Map", exact=True)).to_be_visible()
            yield page, frames
        assert not errors

    def look_at_bank(page):
        views = {"/": "bank_broken", "/services": "bank_web", "/events": "bank_broken.1"}
        views |= {"/nodes/manager-1": "bank_web.1", "/services/bank_broken": "Replicas"}
        views |= {"/stacks": "bank", "/stacks/bank": "bank_data", "/volumes": "bank_data"}
        views |= {"/images": "bank_web", "/networks": "bank_default", "/secrets": "bank_notes"}
        for path, text in (views | {"/services/bank_web": "Replicas"}).items():
            page.goto(path)
            expect(page.get_by_role("main")).to_contain_text(text)

    cluster = clusters.up(1, 0, "oci")
    (tmp_path / "key").write_text(MARKER)
    (tmp_path / "bank.yaml").write_text(STACK)
    cluster.do("stack", "deploy", "-d", "-c", str(tmp_path / "bank.yaml"), "bank")
    (tmp_path / "shop.yaml").write_text("services: {web: {image: swarm/demo}}")
    cluster.do("stack", "deploy", "-d", "-c", str(tmp_path / "shop.yaml"), "shop")
    until(lambda: MARKER in cluster.do("service", "ps", "--no-trunc", "bank_broken"))
    [task] = until(lambda: cluster.running("bank_web"))
    calls = {
        "History": {"reference": "bank_web"},
        "Explain": {"service": "bank_broken"},
        "ServiceLogs": {"references": [task], "options": {"stdout": True, "tail": -1}},
        "Attach": {"reference": task, "exec": {"command": ["env"]}},
        "Plan": {"kind": "restart", "id": "bank_web"},
        "Drill": {"node": "manager-1"},
        "Releases": {"stack": "bank"},
        "Definition": {"stack": "bank"},
        "Users": {},
    }
    admin = create_user(cluster, "ada", role=api.USER_ROLE_ADMIN)
    deployer = create_user(cluster, "dora", "shop")
    viewer = create_user(cluster, "vera", role=api.USER_ROLE_VIEWER)

    with ExitStack() as stack:
        with enter_quiet_network():
            flags = write_certificate(tmp_path)
            dashboard = stack.enter_context(run_dashboard(cluster.environment(), *flags))
        # The admin's tab stays open, so its feed is there to leak from.
        admins_page, admins_frames = stack.enter_context(log_in(admin))
        look_at_bank(admins_page)
        expect(admins_page.get_by_role("log")).to_contain_text(MARKER)
        assert MARKER in "".join(admins_frames)
        admins_page.goto("/secrets")
        expect(admins_page.get_by_role("row", name="bank_key")).to_contain_text("bank_web")
        admins_page.goto("/users")
        expect(admins_page.get_by_role("row", name="dora")).to_contain_text("deployer of shop")

        with log_in(viewer) as (page, frames):
            look_at_bank(page)
            page.goto("/nodes/manager-1")
            expect(page.get_by_role("main")).to_contain_text("bank_web.1")
            expect(page.get_by_role("button", name="Drain")).to_have_count(0)
            expect(page.get_by_role("link", name="Users")).to_have_count(0)
            for path in ("/users", "/deploy", "/stacks/bank/edit"):
                page.goto(path)
                expect(page.get_by_role("heading")).to_have_text("Not found")
            page.goto("/secrets")
            expect(page.get_by_role("row", name="bank_key")).to_contain_text("hidden")
            assert not cluster.rows("audit", "--refused")
            assert all("User vera may not" in text for text in page.evaluate(ASK_ANYWAY, calls))
            press(page, "Log out")
            expect(page.get_by_role("status")).to_have_text("You aren't logged in.")
        assert MARKER not in "".join(frames)

        with log_in(deployer) as (page, frames):
            look_at_bank(page)
            expect(page.get_by_role("main").get_by_role("button")).to_have_count(0)
            page.goto("/stacks/bank")
            expect(page.get_by_role("row", name="bank_data")).to_contain_text("hidden")
            expect(page.get_by_role("button", name="Edit")).to_have_count(0)
            page.screenshot(path=tmp_path / "other-stack.png")
            assert not cluster.rows("audit", "--refused", "--user=dora")
            assert all("User dora may not" in text for text in page.evaluate(ASK_ANYWAY, calls))
            page.goto("/services/shop_web")
            expect(page.get_by_role("log")).to_contain_text("demo listens")
            press(page, "Scale")
            page.get_by_role("dialog").get_by_label("Replicas").fill("2")
            expect(page.get_by_role("dialog")).to_contain_text("1 task to start")
            press(page, "Do it")
            expect(page.get_by_role("main")).to_contain_text("All 2 tasks are running.")
            page.goto("/stacks/shop/edit")
            edit_definition(page, "replicas: 2", "replicas: 3")
            expect(page.get_by_role("list", name="Releases")).to_contain_text("Release 2 succeeded")
            page.goto("/deploy")
            page.get_by_label("Name of the stack").fill("shop")
            page.get_by_label("Paste the file").fill(
                "services: {a: {image: swarm/demo, volumes: ['/:/h']}}"
            )
            press(page, "Show the plan")
            expect(page.get_by_role("dialog")).to_contain_text("User dora may not mount")
            page.goto("/audit")
            audit = page.get_by_role("group", name="Audit log")
            expect(audit.get_by_role("row", name="replicas 1 -> 2")).to_contain_text(
                "dora127.0.0.1"
            )
            page.screenshot(path=tmp_path / "audit.png")

            cluster.do("user", "update", "--role=viewer", "dora")
            expect(page.get_by_role("banner")).to_contain_text("dora, viewer of shop")
            cluster.do("user", "rm", "dora")
            expect(page.get_by_role("status")).to_contain_text("Your token has been revoked.")
            expect(page.get_by_label("Your token")).to_be_visible()
        assert MARKER not in "".join(frames)
