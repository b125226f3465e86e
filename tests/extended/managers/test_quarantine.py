"""Tests with real managers and a service that makes the leader's control loop raise errors."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.waiting import until

# This code is injected into the test's daemons, and raises an exception for specially named
# services.
PLANTED = """
import importlib.abc, sys

def plant(owner, name, service_of):
    original = getattr(owner, name)
    def poisoned(*args, **kwargs):
        if service_of(*args) == "bad-" + name.strip("_"):
            raise ValueError("Value out of range")
        return original(*args, **kwargs)
    setattr(owner, name, poisoned)

class Patch(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path, target=None):
        if name != "swarm.node.node":
            return None
        sys.meta_path.remove(self)
        from swarm.manager.core.orchestrator import slot as slots
        from swarm.manager.core.orchestrator.updates import update_status
        from swarm.manager.core.scheduler.scheduler import Scheduler
        plant(Scheduler, "_assign", lambda _, draft, task, *rest: task.service_name)
        plant(update_status, "start_update", lambda work, service, slots: service.name)
        plant(slots, "restart_task", lambda work, service, key, old: service.name)
        return None

sys.meta_path.insert(0, Patch())
"""
BAD = {
    "scheduler": "bad-assign",
    "updater": "bad-start_update",
    "restart policy": "bad-restart_task",
}
OTHERS = [f"web{number}" for number in range(20)]


def test_others_are_updated_while_a_service_is_in_quarantine(
    clusters: Clusters, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "sitecustomize.py").write_text(PLANTED)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    clusters.check_logs = False
    cluster = clusters.up(3, 0)
    deploy_others(cluster, tmp_path, 0)
    managers = {name: row["PID"] for name, row in cluster.nodes().items()}
    for round_, (place, bad) in enumerate(BAD.items(), 1):
        command = ["false"] if place == "restart policy" else []
        cluster.do("service", "create", "-d", "--name", bad, "swarm/demo", *command)
        if place == "updater":
            until(lambda bad=bad: cluster.running(bad))
            cluster.do("service", "update", "-d", "--env-add", "A=1", bad)
        until(lambda bad=bad: "quarantine" in replicas(cluster)[bad], saying=f"{bad} in quarantine")
        deploy_others(cluster, tmp_path, round_)
        until(lambda: are_updated(cluster), 120, "the others are updated")

        assert "ValueError: Value out of range" in cluster.run("service", "ls").stderr
        assert "ValueError: Value out of range" in cluster.run("service", "ps", bad).stderr
        assert "Update it or remove it" in cluster.do("explain", "service", bad)
        cluster.do("service", "rm", bad)
        assert bad not in replicas(cluster)
    assert {name: row["PID"] for name, row in cluster.nodes().items()} == managers, "none has ended"


def deploy_others(cluster: Cluster, folder: Path, round_: int) -> None:
    """Create or update all the healthy services in one request."""
    service = {"image": "swarm/demo", "environment": {"ROUND": str(round_)}}
    service["deploy"] = {"update_config": {"monitor": "1s"}}  # The default waits 5 s each round.
    file = folder / "compose.json"
    file.write_text(json.dumps({"services": dict.fromkeys(OTHERS, service)}))
    cluster.do("stack", "deploy", "-d", "-c", str(file), "others")


def replicas(cluster: Cluster) -> dict[str, str]:
    return {row["Name"]: row["Replicas"] for row in cluster.rows("service", "ls")}


def are_updated(cluster: Cluster) -> bool:
    services = json.loads(cluster.do("service", "inspect", *(f"others_{name}" for name in OTHERS)))
    return all(row.get("UpdateStatus", {}).get("State") == "completed" for row in services)
