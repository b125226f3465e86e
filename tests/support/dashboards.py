"""`swarmctl ui` and Debian's Chromium, for the browser tests, the benchmark and the pictures."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from playwright.sync_api import Browser, Page, sync_playwright

WINDOW = {"width": 1280, "height": 800}
# This limit only catches hangs. A rolling update is slow on a busy machine.
TIMEOUT_MS = 90_000


@dataclass(frozen=True)
class Dashboard:
    """A running `swarmctl ui`. `link` is what it has printed."""

    link: str
    pid: int

    @property
    def url(self) -> str:
        return f"http://{urlsplit(self.link).netloc}"


@contextmanager
def run_dashboard(environment: Mapping[str, str], *flags: str) -> Generator[Dashboard]:
    """Run `swarmctl ui` on a free port. Afterwards, check that it stops without an error."""
    command = [sys.executable, "-m", "swarm.cli", "ui", "--no-browser", "--listen", "127.0.0.1:0"]
    pipes: Any = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([*command, *flags], env=environment, **pipes) as process:
        try:
            assert process.stdout is not None
            link = process.stdout.readline().strip()
            assert link, process.communicate()[1]
            yield Dashboard(link, process.pid)
        finally:
            process.terminate()
            try:
                _, errors = process.communicate(timeout=60)
            finally:
                process.kill()
    assert (process.returncode, errors) == (0, "The dashboard runs until you press Ctrl-C.\n")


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
