"""Tests for the choice of agents that a manager calls."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarm import api
from swarm.manager.agents import Agents


@pytest.mark.parametrize(
    ("address", "is_called"),
    [
        ("10.0.0.1:4000", True),
        ("[fe80::1%eth0]:4000", True),
        ("node-1.example.com:4000", True),
        ("", False),
        ("/", False),
        ("unix:/run/swarm/swarmd.sock", False),
    ],
)
def test_agent_is_called_only_at_a_host_and_port(address: str, is_called: bool) -> None:
    node = api.Node(id="n", status=api.NodeStatus(state=api.NODE_STATE_READY))
    node.description.images.address = address
    manager = cast("Any", SimpleNamespace(store=SimpleNamespace(nodes=lambda: [node])))
    assert ("n" in Agents(manager, cast("Any", None)).addresses()) == is_called
