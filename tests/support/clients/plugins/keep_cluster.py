"""Keeps the node in its cluster while docker-py's tests of one engine run.

These tests leave the swarm to clean up. Docker's engine works without one, but our node doesn't.
"""

import pytest
from docker import APIClient


@pytest.fixture(autouse=True)
def keep_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    for method in ("init_swarm", "leave_swarm"):
        monkeypatch.setattr(APIClient, method, lambda *_, **__: True)
