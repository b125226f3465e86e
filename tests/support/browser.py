"""Debian's Chromium, for the browser tests, the benchmark and the pictures."""

import shutil
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

from playwright.sync_api import Browser, Page, expect, sync_playwright

WINDOW = {"width": 1280, "height": 800}
# This limit only catches hangs. A rolling update is slow on a busy machine.
TIMEOUT_MS = 90_000
QUICK = ("--update-monitor", "2s", "--restart-delay", "1s")

expect.set_options(timeout=TIMEOUT_MS)


@contextmanager
def run_chromium() -> Generator[Browser]:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def open_page(browser: Browser, link: str, **options: Any) -> Generator[Page]:
    """Open the dashboard in a new browser profile. Afterwards, check that its console is clean."""
    errors: list[str] = []
    with browser.new_context(**{"viewport": WINDOW, **options}) as context:
        context.set_default_timeout(TIMEOUT_MS)
        context.on(
            "console", lambda line: errors.append(line.text) if line.type == "error" else None
        )
        context.on("weberror", lambda event: errors.append(event.error.stack or ""))
        page = context.new_page()
        page.goto(link)
        page.get_by_role("heading", name="Map", exact=True).wait_for()
        yield page
    assert not errors


def create(cluster, name, *flags, replicas=2, command=()):
    words = ("--name", name, "--replicas", str(replicas), *QUICK, *flags, "swarm/demo", *command)
    cluster.do("service", "create", *words)


def press(page, name):
    page.get_by_role("button", name=name, exact=True).click()


def summary_of(page):
    return page.locator(".summary").first
