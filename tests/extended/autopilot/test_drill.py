"""A drill predicts what really happens when each node is killed in turn."""

from __future__ import annotations

import json

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser import press
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.waiting import until

QUICK = ("--update-monitor", "1ms", "--stop-grace-period", "0s")
ZONES = {"manager-1": "east", "manager-2": "east", "manager-3": "west", "worker-1": "north"}


def create_services(cluster: Cluster) -> None:
    with cluster.connect() as client:
        memory = client.nodes.list()[0].node.description.resources.memory_bytes
    for name, flags in {
        "db": ("--mount", "src=rows,dst=/data", "--label", "swarm.failover=off"),
        "protected": ("--mount", "src=orders,dst=/data", "--label", "swarm.failover=40s"),
        "pinned": ("--constraint", "node.hostname==manager-2"),
        "search": ("--replicas", "3", "--constraint", "node.role==manager"),
        "agent": ("--mode", "global", "--constraint", "node.role==worker"),
        "wiki": (),
        "web": ("--replicas", "4"),
    }.items():
        room = ("--reserve-memory", str(memory * 6 // 10)) if name == "search" else ()
        cluster.do("service", "create", "--name", name, *QUICK, *flags, *room, "swarm/demo")


def count_running(cluster: Cluster) -> dict[str, int]:
    with cluster.connect() as client:
        return {view.service.name: view.running_tasks for view in client.services.list()}


def kill_and_compare(cluster: Cluster, node: str, healthy: dict[str, int]) -> set[str]:
    """Kill the node and start it again. Return the services that stayed down meanwhile."""
    loss = json.loads(cluster.run("drill", "--lose", node, "--format", "json").stdout)
    predicted = {each["Service"] for each in loss["Findings"] if each["Result"] == "stays down"}

    def find_down() -> set[str] | None:
        if {row["Hostname"]: row["Status"] for row in cluster.rows("node", "ls")}[node] != "Down":
            return None
        return {name for name, count in count_running(cluster).items() if count < healthy[name]}

    cluster.do("local", "kill", node)
    until(lambda: find_down() == predicted, saying=f"only {predicted} stay down without {node}")
    for name in predicted - {"agent"}:
        assert "no node" in cluster.do("explain", "service", name).lower()
    cluster.do("local", "start", node)
    until(lambda: count_running(cluster) == healthy, saying="all tasks are back")
    return predicted


@pytest.mark.timeout(600)
def test_drill_predicts_real_losses(clusters: Clusters, open_dashboard) -> None:
    cluster = clusters.up(3, 1, "oci", detects_failures=True)
    for node, zone in ZONES.items():
        cluster.do("node", "update", "--label-add", f"zone={zone}", node)
    create_services(cluster)
    healthy = count_running(cluster)
    with cluster.connect() as client:
        version = client.cluster.plan([]).index
        done = cluster.run("drill")
        assert (done.returncode, client.cluster.plan([]).index) == (2, version)
    print(done.stdout)
    assert "protected: its data fails over to" in done.stdout
    assert "wiki: its only replica starts again" in done.stdout
    east = cluster.run("drill", "--by", "node.labels.zone").stdout.splitlines()[1]
    assert east.split()[:7] == ["east", "STAYS", "DOWN", "The", "managers", "lose", "their"]

    with open_dashboard(cluster.environment()) as page:
        expect(page.locator(".loss.busy")).to_have_count(4)
        for line in cluster.run("drill", "--format", "json").stdout.splitlines():
            for finding in json.loads(line)["Findings"]:
                # Only the command asks the standbys for the ages of their copies.
                text = finding["Problem"].partition(" would lose ")[0]
                expect(page.locator(".losses")).to_contain_text(text)
        page.goto("/nodes/manager-2")
        press(page, "Run the drill")
        expect(page.locator(".loss")).to_contain_text("no other node meets node.hostname")

    stayed_down = set().union(*(kill_and_compare(cluster, node, healthy) for node in ZONES))
    assert stayed_down == {"db", "pinned", "search", "agent"}

    cluster.do("service", "update", "--constraint-rm", "node.hostname==manager-2", "pinned")
    cluster.do("service", "scale", "search=2")
    for name in ("db", "agent"):
        cluster.do("service", "update", "--label-add", "swarm.drill=accept", name)
    assert "The cluster survives 4 of 4 losses" in cluster.do("drill")
    assert cluster.run("drill", "--strict").returncode == 2
