"""The page with names that managers would refuse, with lost files, and with very many nodes."""

from contextlib import ExitStack
from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from tests.support.made_up_cluster import MadeUpCluster

MARKUP = '<img src=x onerror="document.body.remove()">'


def test_markup_in_names_and_errors_is_shown_as_text(open_dashboard, tmp_path):
    with (
        MadeUpCluster(nodes=2, tasks=20, changes_per_s=0, text=MARKUP).serve(tmp_path / "s") as env,
        open_dashboard(env) as page,
    ):
        name = quote(MARKUP, safe="")
        for path in ("", "services", f"services/{name}app-0", "nodes", f"nodes/{name}node-0"):
            page.goto(f"/{path}")
            expect(page.get_by_role("main")).to_contain_text(MARKUP)
            expect(page.locator("main img")).to_have_count(0)
        page.goto("/services/100%")
        expect(page.get_by_role("main")).to_contain_text('"100%" doesn\'t exist')


@pytest.mark.parametrize("file", ["store.js", "app.css"])
def test_page_loads_again_if_a_file_is_dropped(open_dashboard, tmp_path, file):
    with (
        MadeUpCluster(nodes=2, tasks=20, changes_per_s=0).serve(tmp_path / "s") as env,
        open_dashboard(env) as page,
    ):
        # Only the reason "aborted" leaves the browser's console clean, which `open_page` checks.
        page.route(f"/static/{file}", lambda route: route.abort("aborted"), times=1)
        page.goto("/nodes", wait_until="commit")
        expect(page.get_by_role("banner")).to_have_css("display", "flex")
        expect(page.get_by_role("link", name="node-1")).to_be_visible()


def test_page_stops_saying_that_a_silent_manager_is_up(open_dashboard, tmp_path):
    with ExitStack() as manager:
        made_up = MadeUpCluster(nodes=2, tasks=20, changes_per_s=0)
        env = manager.enter_context(made_up.serve(tmp_path / "s"))
        with open_dashboard(env) as page:
            expect(page.get_by_role("main")).to_contain_text("Your only manager is up.")
            manager.close()
            expect(page.get_by_role("main")).to_contain_text("The last report from a manager is")


def test_thousand_nodes_can_be_pointed_at_and_listed(open_dashboard, tmp_path):
    with (
        MadeUpCluster(nodes=1000, tasks=10_000, changes_per_s=50).serve(tmp_path / "s") as env,
        open_dashboard(env) as page,
    ):
        expect(page.get_by_text("All 500 services are running.")).to_be_visible()
        page.screenshot(path=tmp_path / "cells.png", full_page=True)
        page.get_by_role("application").hover(position={"x": 45, "y": 40})
        expect(page.locator(".marker")).to_contain_text("node-1: ready")

        page.get_by_role("link", name="Nodes").click()
        expect(page.get_by_role("table")).to_have_attribute("aria-rowcount", "1001")
        assert page.get_by_role("row").count() <= 61
        page.get_by_role("link", name="node-0", exact=True).first.press("End")
        expect(page.get_by_role("link", name="node-999")).to_be_focused()
        expect(page.get_by_role("link", name="node-999")).to_be_in_viewport()
