"""Fixtures for the tests that use the dashboard in a real browser."""

import os
from contextlib import ExitStack, contextmanager, nullcontext
from functools import partial

import pytest

from tests.support.dashboard.browser import open_page, run_chromium
from tests.support.dashboard.server import run_dashboard
from tests.support.linux.namespaces import enter_network, run_in_empty_network
from tests.support.needs import require


@pytest.fixture(scope="module")
def enter_quiet_network():
    """A context manager for starting processes in a network that never changes.

    Other tests add interfaces to the machine, and Chromium then fails with ERR_NETWORK_CHANGED.
    Without root, no test can add an interface, so the processes stay in the machine's network.
    """
    if os.geteuid() != 0:
        yield nullcontext
        return
    with run_in_empty_network() as pid:
        yield partial(enter_network, pid)


@pytest.fixture(scope="module")
def browser(enter_quiet_network):
    # Playwright runs its own event loop, so it must be gone before any asyncio test starts.
    require("chromium", "libatomic")
    with ExitStack() as stack:
        with enter_quiet_network():
            started = stack.enter_context(run_chromium())
        yield started


@pytest.fixture
def open_dashboard(browser, enter_quiet_network):
    """A context manager that runs `swarmctl ui` with these flags, and yields its first page."""

    @contextmanager
    def open_first_page(environment, *flags, **options):
        with ExitStack() as stack:
            with enter_quiet_network():
                dashboard = stack.enter_context(run_dashboard(environment, *flags))
            opened = open_page(browser, dashboard.link, base_url=dashboard.url, **options)
            yield stack.enter_context(opened)

    return open_first_page


@pytest.fixture
def page(open_dashboard, cluster):
    """The first page of the shared cluster's dashboard."""
    with open_dashboard(cluster.environment()) as first:
        yield first
