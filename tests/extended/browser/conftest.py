"""Only the tests of this folder need Playwright."""

from tests.support.dashboard.fixtures import browser, enter_quiet_network, open_dashboard, page

__all__ = ["browser", "enter_quiet_network", "open_dashboard", "page"]
