"""Five real nodes in a cluster that is so large that routes travel with heartbeats."""

from __future__ import annotations

import sys
from collections.abc import Generator

import pytest

from swarm.manager.core.store import is_down
from swarm.model.cluster.scale import Scale
from tests.support.networks.lab import SLOW_HEARTBEAT, Lab
from tests.support.networks.settings import runs_on
from tests.support.networks.traffic import send_traffic, wait_for_more
from tests.support.networks.web import REQUESTS_PER_S, list_failures, start_web
from tests.support.paths import ROOT
from tests.support.waiting import WAIT_S, until


@pytest.fixture
def large_lab(lab: Lab) -> Generator[Lab]:
    """Let enough nodes join that are then switched off. Heartbeats come every two seconds."""
    real_ids = {view.node.id for view in lab.client.nodes.list()}
    lab.swarmctl("swarm update --dispatcher-heartbeat 2s")
    count, address = Scale().prompt_listeners_max, lab.nodes[0].address
    join = f"benchmarks.simulated_workers {count} {address}:2377"
    token = lab.swarmctl("join-token --quiet worker").strip()
    lab.outside.run(f"cd {ROOT} && echo {token} | {sys.executable} -m {join}")

    def list_ready_ids() -> set[str]:
        views = lab.client.nodes.list()
        return {view.node.id for view in views if not is_down(view.node)}

    until(lambda: list_ready_ids() == real_ids, WAIT_S, "the other nodes are down")
    yield lab
    lab.swarmctl(f"swarm update --dispatcher-heartbeat {SLOW_HEARTBEAT}")
    for view in lab.client.nodes.list():
        if view.node.id not in real_ids:
            lab.client.nodes.remove(view.node.id)


@runs_on("oci")
def test_updates_lose_no_request_while_routes_travel_late(large_lab: Lab) -> None:
    by_name, published = start_web(large_lab)
    with send_traffic(by_name + published, REQUESTS_PER_S) as outcomes:
        for order in ("stop-first", "start-first"):
            large_lab.swarmctl(f"service update --quiet --force --update-order {order} web")
        large_lab.scale_service("web", 2)
        large_lab.wait_for_tasks("web", 2)
        wait_for_more(outcomes, 2 * REQUESTS_PER_S)
    assert not list_failures(outcomes)
