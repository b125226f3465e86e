"""Channels hear once about a dead worker, and also about a lost quorum. The waits are real."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.loopback.webhook import SECRET, Webhook, serve_webhook
from tests.support.waiting import until

# A node's problem is sent after 70 s, and a service's after 130 s.
MESSAGE_WITHIN_S = 180


def await_message(webhook: Webhook, text: str) -> None:
    until(lambda: text in "".join(webhook.messages), timeout_s=MESSAGE_WITHIN_S, saying=text)


def replace_leader(cluster: Cluster) -> None:
    old = cluster.leader()
    cluster.do("local", "kill", old)
    until(lambda: cluster.leader() != old)
    cluster.do("local", "start", old)


@pytest.mark.timeout(600)
def test_each_outage_is_reported_once(clusters: Clusters, tmp_path: Path) -> None:
    cluster = clusters.up(3, 1, "oci", detects_failures=True)
    with serve_webhook() as webhook, cluster.connect() as client:
        webhook.add_channel(cluster)
        assert "has sent a message" in cluster.do("notify", "test", "ops")
        webhook.status = 500
        failed = cluster.run("notify", "test", "ops")
        assert (failed.returncode, "error=500" in failed.stderr) == (1, True)
        webhook.status, webhook.messages = 200, []

        pinned = ("--constraint", "node.role==worker", "--update-monitor", "1ms")
        for number in range(10):
            cluster.do("service", "create", "--name", f"app{number}", *pinned, "swarm/demo")
        cluster.do("local", "kill", "worker-1")
        await_message(webhook, "Node worker-1: This node went down. No other node has taken")
        until(lambda: client.channels.get("ops").notices)
        replace_leader(cluster)
        replace_leader(cluster)
        # The services' own problems are due before this job's failure is.
        job = ("--detach", "--name", "clock", "--restart-condition", "none")
        cluster.do("service", "create", *job, "swarm/demo", "false")
        await_message(webhook, "Service clock: clock.1 failed")
        cluster.do("service", "rm", "clock")
        cluster.do("local", "start", "worker-1")
        await_message(webhook, "Resolved: Node worker-1")
        lines = "\n".join(webhook.messages).splitlines()
        assert len([line for line in lines if "clock" not in line]) == 2, lines

        cluster.do("diagnose", "--output", str(tmp_path / "report.tar.gz"))
        with tarfile.open(tmp_path / "report.tar.gz") as report:
            files = filter(None, map(report.extractfile, report))
            assert not any(SECRET.encode() in file.read() for file in files)
        shown = cluster.do("notify", "ls", "--format", "json")

        cluster.do("local", "kill", "manager-1", "manager-2")
        await_message(webhook, "Manager manager-3 can't find a leader")
    logs = "".join(node.log.read_text() for node in cluster.read_record().nodes)
    assert SECRET not in logs + shown + failed.stderr
