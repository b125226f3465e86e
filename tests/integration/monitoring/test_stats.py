"""Tests that `swarmctl stats` and the usage history cover tasks on any node through any manager."""

import json
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

from swarm import api
from tests.support.loopback.cluster import Cluster
from tests.support.waiting import until


def measured(cluster: Cluster, *references: str) -> dict[str, dict[str, Any]]:
    """Run `swarmctl stats` once, and return its rows by container name."""
    lines = cluster.do("stats", "--no-stream", "--format", "json", *references).splitlines()
    return {row["Name"]: row for row in map(json.loads, lines)}


def check_usage_history(cluster: Cluster) -> None:
    """Check that the agents have recorded their machines, and the services `busy` and `web`."""
    with cluster.connect() as client:
        node_ids = [view.node.id for view in client.nodes.list()]
        busy_id, web_id = (client.services.get(name).service.id for name in ("busy", "web"))

        def get_usage(**fields: Any) -> Sequence[api.Usage]:
            return client.cluster.get_usage(api.GetUsageRequest(**fields))

        def is_measured() -> bool:
            busy, web = (usage.series for usage in get_usage(service_ids=[busy_id, web_id]))
            nodes = get_usage(node_ids=node_ids)
            has_memory = all(sum(one.memory_bytes) > 0 for one in (web, *(n.series for n in nodes)))
            return has_memory and sum(busy.cpu_cores) > sum(web.cpu_cores)

        until(is_measured, saying="the agents to record their usage")
        *nodes, total = get_usage(node_ids=node_ids, service_ids=[busy_id, web_id], history=True)
    assert all(0 < one.series.disk_bytes[0] <= one.capacity.disk_bytes for one in nodes)
    assert total.series.memory_bytes[0] > 0


def test_stats_show_task_usage_on_all_nodes(cluster: Cluster) -> None:
    cluster.do("service", "create", "--name", "web", "--replicas", "2", "any", "sleep", "1000")
    cluster.do("run", "-d", "--name", "busy", "any", "sh", "-c", "while :; do :; done")
    shown = measured(cluster)
    assert set(shown) == {"busy.1", "web.1", "web.2"}
    assert {shown[name]["Node"] for name in ("web.1", "web.2")} == {"manager-1", "worker-1"}
    assert float(shown["busy.1"]["CPUPerc"].rstrip("%")) > float(shown["web.1"]["CPUPerc"][:-1])
    assert shown["web.1"]["MemUsage"].count("iB") == 2
    assert set(measured(cluster, "web")) == {"web.1", "web.2"}
    assert set(measured(cluster, "web.2", "busy")) == {"busy.1", "web.2"}
    assert len(cluster.do("stats", "--no-stream", "web", "web.1").splitlines()) == 3
    assert "no such service" in cluster.run("stats", "nosuch").stderr
    check_usage_history(cluster)
    cluster.do("rm", "-f", "busy")  # Remove the busy task, which uses a whole CPU.

    # Without --no-stream, the command keeps showing the current tasks until it is interrupted.
    command = [sys.executable, "-m", "swarm.cli", "stats", "web", "--format", "{{.Name}}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=cluster.environment()) as showing:
        assert showing.stdout is not None
        assert [next(showing.stdout) for _ in range(2)] == [b"web.1\n", b"web.2\n"]
        cluster.do("service", "scale", "web=1")
        names = [next(showing.stdout)]
        while names[-2:] != [b"web.1\n", b"web.1\n"]:
            names.append(next(showing.stdout))
        cluster.do("service", "rm", "web")
        assert showing.wait(20) == 0
