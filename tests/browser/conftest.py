"""Fixtures for the tests that use the dashboard in a real browser."""

import shutil

import pytest
from dashboards import TIMEOUT_MS, run_chromium
from local_clusters import Locals
from playwright.sync_api import expect

expect.set_options(timeout=TIMEOUT_MS)


@pytest.fixture(scope="module")
def browser():
    # Playwright runs its own event loop, so it must be gone before any asyncio test starts.
    if shutil.which("chromium") is None:
        pytest.skip("needs chromium")
    with run_chromium() as started:
        yield started


@pytest.fixture(scope="module")
def clusters():
    made = Locals()
    yield made
    made.close()
