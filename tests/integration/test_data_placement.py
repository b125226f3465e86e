"""Tests that a database task returns to the node with its volume, using real containers."""

from __future__ import annotations

from pathlib import Path

from tests.support.cluster import Cluster, Clusters
from tests.support.waiting import until

# Each task of the database adds a row. It runs on a worker, because the test kills its node.
BLOG = """\
name: blog
services:
  db:
    image: swarm/demo
    entrypoint: sh -c "echo row >> /data/rows; trap exit TERM; sleep 1000 & wait"
    volumes: ["rows:/data"]
    deploy:
      placement: {constraints: [node.role == worker]}
      restart_policy: {delay: 0s}
      update_config: {monitor: 1s}
volumes:
  rows:
"""


def node_of(cluster: Cluster, service: str) -> str:
    (node,) = until(lambda: cluster.running(service), saying=f"a task of {service}").values()
    return node


def test_database_stays_with_its_volume(clusters: Clusters, tmp_path: Path) -> None:
    cluster = clusters.up(1, 4, "oci", detects_failures=True)
    file = tmp_path / "compose.yaml"
    file.write_text(BLOG)

    def compose(*words: str) -> None:
        cluster.do("compose", "-f", str(file), *words)

    compose("up", "-d")
    home = node_of(cluster, "blog_db")
    busy = ("--constraint", f"node.hostname=={home}", "--replicas", "4")
    cluster.do("service", "create", "--name", "busy", *busy, "swarm/demo")

    (task,) = cluster.running("blog_db")
    cluster.do("kill", task)
    until(lambda: set(cluster.running("blog_db")) - {task}, saying="another task after the crash")
    assert (node_of(cluster, "blog_db"), cluster.rows_of("blog_db")) == (home, 2)
    compose("restart")
    assert (node_of(cluster, "blog_db"), cluster.rows_of("blog_db")) == (home, 3)
    cluster.do("service", "update", "--env-add", "A=1", "blog_db")
    assert (node_of(cluster, "blog_db"), cluster.rows_of("blog_db")) == (home, 4)
    compose("down")
    compose("up", "-d")
    assert (node_of(cluster, "blog_db"), cluster.rows_of("blog_db")) == (home, 5)

    drained = cluster.run("node", "update", "--availability", "drain", home)
    assert (
        f"Service blog_db waits for node {home}, where its volume blog_rows is." in drained.stderr
    )
    until(lambda: not cluster.running("blog_db"), saying="the drained node is empty")
    waits = f"volume blog_rows is on {home}, which is drained."
    until(lambda: waits in cluster.do("service", "ps", "--no-trunc", "blog_db"), saying=waits)
    assert waits in cluster.do("explain", "service", "blog_db")
    assert waits in cluster.run("service", "ps", "blog_db").stderr
    cluster.do("node", "update", "--availability", "active", home)
    assert (node_of(cluster, "blog_db"), cluster.rows_of("blog_db")) == (home, 6)

    cluster.do("local", "kill", home)
    waits = f"volume blog_rows is on {home}, which is down."
    until(lambda: waits in cluster.do("service", "ps", "--no-trunc", "blog_db"), saying=waits)
    cluster.do("volume", "abandon", "blog_rows")
    assert until(lambda: cluster.running("blog_db"), saying="a new database")
    assert (node_of(cluster, "blog_db") != home, cluster.rows_of("blog_db")) == (True, 1)
