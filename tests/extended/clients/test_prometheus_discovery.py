"""The real Prometheus discovers nodes, services and tasks with `dockerswarm_sd_configs`."""

from __future__ import annotations

import json
from collections import Counter

from tests.support.clients.nodes import DOCKER_HOST, installed_nodes
from tests.support.linux.machines import Machine
from tests.support.waiting import until

WAIT_S = 60.0
SETTINGS = {
    "scrape_configs": [
        {
            "job_name": role,
            "dockerswarm_sd_configs": [
                {"host": DOCKER_HOST.partition("=")[2], "role": role, "refresh_interval": "1s"}
            ],
        }
        for role in ("nodes", "services", "tasks")
    ]
}
SERVICES = """
docker network create --driver overlay back
docker service create --detach --name published --replicas 3 --publish 8080:80 nginx
docker service create --detach --name attached --replicas 2 --network back nginx
docker service create --detach --name on-host --mode global \
  --publish mode=host,published=8081,target=80 nginx
"""
# Maps each target's role, name, network and port to the number of such targets.
EXPECTED = {
    ("nodes", "manager", "", 80): 1,
    ("nodes", "worker", "", 80): 1,
    ("services", "published", "ingress", 8080): 1,
    ("services", "attached", "back", 80): 1,
    ("tasks", "published", "ingress", 8080): 3,
    ("tasks", "attached", "back", 80): 2,
    ("tasks", "on-host", "", 8081): 2,
}


def count_targets(machine: Machine) -> Counter[tuple[str, str, str, int]]:
    """Count Prometheus' targets in the form of EXPECTED."""
    text = machine.shell("curl -sf http://127.0.0.1:9090/api/v1/targets || true")
    targets = json.loads(text)["data"]["activeTargets"] if text else []
    return Counter(
        (
            labels["job"],
            labels.get("__meta_dockerswarm_service_name")
            or labels["__meta_dockerswarm_node_hostname"],
            labels.get("__meta_dockerswarm_network_name", ""),
            int(labels["__address__"].rpartition(":")[2]),
        )
        for labels in (target["discoveredLabels"] for target in targets)
    )


def test_prometheus_finds_nodes_services_and_tasks() -> None:
    with installed_nodes("manager", "worker") as [manager, worker]:
        manager.path("/root/prometheus.yml").write_text(json.dumps(SETTINGS))
        manager.shell("swarmctl swarm init --advertise-addr eth0")
        token = manager.shell("swarmctl swarm join-token --quiet worker").strip()
        worker.shell(f"swarmctl swarm join --token {token} {manager.address}")
        manager.shell(f"export {DOCKER_HOST}\n{SERVICES}")
        manager.shell("cd /root; prometheus --config.file=prometheus.yml >prometheus.log 2>&1 &")
        until(lambda: count_targets(manager) == EXPECTED, WAIT_S, "all targets")
