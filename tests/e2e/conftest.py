"""Fixtures that start real programs for the end-to-end tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from engine import Engine, missing_for_engine


@pytest.fixture(scope="session")
def dockerd() -> Iterator[Path]:
    """Start a private Docker Engine for this test session and yield its socket."""
    missing = missing_for_engine()
    if missing:
        pytest.skip(missing)
    running = Engine()
    running.start()
    yield running.socket_path
    running.stop()
