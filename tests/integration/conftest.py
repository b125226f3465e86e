"""Shared fixtures for the integration tests."""

from __future__ import annotations

import importlib.util
from collections.abc import Iterator
from pathlib import Path

import pytest

# Load the helper by path, because tests/ is not a package under pytest's importlib mode.
_spec = importlib.util.spec_from_file_location(
    "swarm_tests_engine", Path(__file__).parent.parent / "engine.py"
)
assert _spec is not None
assert _spec.loader is not None
engine = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(engine)


@pytest.fixture(scope="session")
def dockerd() -> Iterator[Path]:
    """Start a private Docker Engine for this test session, and yield its socket."""
    missing = engine.missing_for_engine()
    if missing:
        pytest.skip(missing)
    running = engine.Engine()
    running.start()
    yield running.socket_path
    running.stop()
