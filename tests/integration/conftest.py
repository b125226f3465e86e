"""Several files test a manager that runs in the test's own process."""

from tests.support.loopback.one_manager import manager

__all__ = ["manager"]
