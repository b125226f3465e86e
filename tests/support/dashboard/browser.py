"""Debian's Chromium, for the browser tests and the pictures."""

import shutil
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

from playwright.sync_api import Browser, Page, expect, sync_playwright

WINDOW = {"width": 1280, "height": 800}
# This limit only catches hangs. A rolling update is slow on a busy machine.
TIMEOUT_MS = 90_000
QUICK = ("--update-monitor", "2s", "--restart-delay", "1s")
# A stack with one of everything that the pages show.
WIKI = """
services:
  web:
    image: swarm/demo
    working_dir: /etc
    configs: [theme]
    ports: ["8000"]
    deploy:
      replicas: 2
      update_config: {monitor: 2s, failure_action: rollback}
      labels:
        swarm.canary: "1"
        traefik.enable: "true"
        traefik.swarm.lbswarm: "true"
        traefik.http.routers.wiki.rule: Host(`wiki.example`)
        traefik.http.routers.wiki.tls: "true"
  db:
    image: swarm/demo
    command: [sh, -c, "seq 9999 >/pages/all; exec sleep 1000"]
    stop_signal: SIGKILL
    volumes: ["pages:/pages"]
    secrets: [key]
  report:
    image: swarm/demo
    command: [echo, all pages counted]
    deploy: {mode: replicated-job, labels: {swarm.schedule: "0 0 29 2 *"}}
volumes: {pages: }
secrets: {key: {file: key}}
configs: {theme: {content: blue}}
"""

expect.set_options(timeout=TIMEOUT_MS)


@contextmanager
def run_chromium(*flags: str) -> Generator[Browser]:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def open_page(
    browser: Browser, link: str, *, waits: bool = True, **options: Any
) -> Generator[Page]:
    """Open the dashboard in a new browser profile. Afterwards, check that its console is clean.

    With `waits`, first wait until the overview is shown.
    """
    errors: list[str] = []
    with browser.new_context(**{"viewport": WINDOW, **options}) as context:
        context.set_default_timeout(TIMEOUT_MS)
        context.on(
            "console", lambda line: errors.append(line.text) if line.type == "error" else None
        )
        context.on("weberror", lambda event: errors.append(event.error.stack or ""))
        page = context.new_page()
        page.goto(link)
        if waits:
            page.get_by_role("heading", name="Map", exact=True).wait_for()
        yield page
    assert not errors


def create(cluster, name, *flags, replicas=2, command=()):
    words = ("--name", name, "--replicas", str(replicas), *QUICK, *flags, "swarm/demo", *command)
    cluster.do("service", "create", *words)


def deploy_wiki(cluster, folder, name="wiki"):
    (folder / "key").write_text("secret")
    (folder / "wiki.yaml").write_text(WIKI)
    cluster.do("stack", "deploy", "-c", str(folder / "wiki.yaml"), name)


def edit_definition(page, old, new):
    """Replace a text in the definition that the page has loaded, and deploy the result."""
    editor = page.get_by_label("Definition")
    assert old in editor.input_value()
    editor.fill(editor.input_value().replace(old, new))
    press(page, "Show the plan")
    press(page, "Do it")


def press(page, name):
    """Press a button that the mouse could reach.

    A part that loads late can move it between the mouse's down and up, so a key does the pressing.
    """
    button = page.get_by_role("button", name=name, exact=True)
    button.click(trial=True)
    button.press("Enter")


def take_pictures(page, path):
    """Save the page at a desk's size and a phone's, and check that it fits the phone."""
    page.screenshot(path=f"{path}.png", full_page=True)
    page.set_viewport_size({"width": 390, "height": 844})
    page.wait_for_function("() => document.documentElement.scrollWidth <= innerWidth")
    page.screenshot(path=f"{path}-phone.png")
    page.set_viewport_size(WINDOW)


def summary_of(page):
    return page.locator(".summary").first
