"""The clusters that a network test runs on, and how long it runs."""

from __future__ import annotations

import os

import pytest

# `make test-networks` and `.ci/extended sweeps` set this. Without it, tests fit into the gate.
FULL_SIZE = bool(os.environ.get("SWARM_TEST_FULL_SIZE"))


def runs_on(*kinds: str) -> pytest.MarkDecorator:
    """Run a test with the fixture `lab` once for each of "oci", "docker" and "local" given."""
    # One pytest worker gets all tests of a lab, so that each lab is started once.
    labs = [pytest.param(kind, marks=pytest.mark.xdist_group(f"lab-{kind}")) for kind in kinds]
    return pytest.mark.parametrize("shared_lab", labs, indirect=True)
