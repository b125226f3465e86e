"""Browser fixtures for the test that compares the drill with the dashboard."""

from tests.support.dashboard.fixtures import browser, enter_quiet_network, open_dashboard

__all__ = ["browser", "enter_quiet_network", "open_dashboard"]
