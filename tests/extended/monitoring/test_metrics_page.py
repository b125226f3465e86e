"""The metrics pages of five real nodes, which use all three runtimes.

With SWARM_TEST_FULL_SIZE=1, the test of removed tasks creates 1,000 of them.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from swarm.local import cluster as clusters
from swarm.local import processes, record
from swarm.worker.runtime.processes import ProcessId, process_tree
from tests.support.loopback.cluster import Cluster, Clusters
from tests.support.needs import require
from tests.support.waiting import until

pytestmark = pytest.mark.xdist_group("metrics-page")

NODE_BY_RUNTIME = {"process": "manager-1", "oci": "worker-1", "docker": "worker-2"}
NODES = ("manager-1", "manager-2", "manager-3", "worker-1", "worker-2")
TASKS = 1000 if os.environ.get("SWARM_TEST_FULL_SIZE") else 12
SERVICE = "container_label_com_docker_swarm_service_name"
SERIES_OF_CONTAINER_MAX = 25
HELD_BYTES, SENT_BYTES, WRITTEN_BYTES = 100_000_000, 10_000_000, 1_000_000
# The task waits for a client's data. Then it computes for two seconds, writes a file, and fills
# memory with a block that `dd` can't get rid of.
LOAD = f"""
echo hello | busybox nc -l -p ${{PORT:-8000}} >/dev/null
until [ $((${{14:-0}} + ${{15:-0}})) -ge 200 ]; do read -r stat </proc/$$/stat; set -- $stat; done
dd if=/dev/zero of=file bs={WRITTEN_BYTES} count=1 conv=fsync
dd if=/dev/zero bs={HELD_BYTES} count=1 | {{ head -c 1 >/dev/null; echo loaded; sleep 600; }}
"""
MARKER = "m4rk3r"
STACK = f"""
services:
  web:
    image: swarm/demo
    environment: [{MARKER}={MARKER}]
    labels: [{MARKER}={MARKER}]
    secrets: [password]
    deploy:
      mode: global
      labels: [{MARKER}={MARKER}]
      placement: {{constraints: [node.role==worker]}}
secrets:
  password: {{external: true}}
"""


class Page:
    """One answer of a node's metrics page."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.samples = [
            s for family in text_string_to_metric_families(text) for s in family.samples
        ]

    def find(self, name: str = "", **labels: str) -> list[Sample]:
        named = (sample for sample in self.samples if name in ("", sample.name))
        return [sample for sample in named if labels.items() <= sample.labels.items()]

    def value(self, name: str, **labels: str) -> float:
        (sample,) = self.find(name, **labels)
        return sample.value

    def of_service(self, service: str) -> dict[str, float]:
        """Return the values of the service's only container on this node, by metric."""
        return {sample.name: sample.value for sample in self.find(**{SERVICE: service})}


class MeasuredCluster(Cluster):
    def node(self, name: str) -> record.LocalNode:
        return record.load(self.folder).node(name)

    def complete_text(self, node: str) -> str:
        """Return a page that has the agent's part, which a busy machine may deliver too late."""

        def fetch() -> str:
            text = self.fetch_metrics(node)
            return text if "\nswarm_agent_up 1.0\n" in text else ""

        return until(fetch, 60, f"the agent of {node}")

    def page(self, node: str) -> Page:
        return Page(self.complete_text(node))

    def create(self, name: str, *words: str) -> None:
        self.do("service", "create", "--name", name, "--stop-grace-period", "0s", *words)

    def agent(self, node: str) -> set[ProcessId]:
        found = self.node(node)
        return processes.daemon_and_agent(found) - {processes.find_daemon(found)}


@pytest.fixture(scope="module")
def measured(dockerd: Path) -> Iterator[MeasuredCluster]:
    require("promtool")
    made = Clusters()
    try:
        cluster = MeasuredCluster(made.folder().folder)
        cluster.do("local", "up", "--runtime", "process", "--metrics")
        saved = replace(record.load(cluster.folder), docker_host=f"unix://{dockerd}")
        record.save(saved)
        for runtime in ("oci", "docker"):
            node = NODE_BY_RUNTIME[runtime]
            clusters.kill(saved, [node], daemon_only=True)
            processes.start(saved.node(node), replace(saved, runtime=runtime))
        until(lambda: _runtimes(cluster) == ["process"] * 3 + ["oci", "docker"], 120)
        _deploy_marked_services(cluster)
        yield cluster
    finally:
        made.close()


def _runtimes(cluster: MeasuredCluster) -> list[str]:
    nodes = json.loads(cluster.do("node", "inspect", *NODES))
    return [node["Description"]["Engine"]["Plugins"][0]["Name"] for node in nodes]


def _deploy_marked_services(cluster: MeasuredCluster) -> None:
    """Run a container on every node, with the marker wherever a user can put text."""
    pair = f"{MARKER}={MARKER}"
    secret, stack = cluster.folder.parent / "secret", cluster.folder.parent / "stack.yml"
    try:
        secret.write_text(MARKER)
        stack.write_text(STACK)
        cluster.do("secret", "create", "--label", pair, "password", str(secret))
        cluster.do("stack", "deploy", "-c", str(stack), "shop")
    finally:
        secret.unlink()
        stack.unlink()
    cluster.do("node", "update", "--label-add", pair, "worker-1")
    marks = ("--env", pair, "--label", pair, "--container-label", pair, "--secret", "password")
    on_managers = ("--mode", "global", "--constraint", "node.role==manager")
    cluster.create("plain", *marks, *on_managers, "swarm/demo", "sleep", "600")


@pytest.mark.parametrize("node", NODES)
def test_promtool_finds_nothing_wrong(measured: MeasuredCluster, node: str) -> None:
    page = measured.page(node)
    assert page.find("container_cpu_usage_seconds_total")
    checked = subprocess.run(
        ["promtool", "check", "metrics"], input=page.text, capture_output=True, text=True
    )
    assert (checked.returncode, checked.stdout + checked.stderr) == (0, "")


@pytest.mark.parametrize("node", NODES)
def test_openmetrics_is_valid_and_has_both_parts(measured: MeasuredCluster, node: str) -> None:
    def both_parts() -> bool:
        # The parser refuses a repeated metric, and a page that lacks `# EOF` or continues after it.
        text = measured.fetch_metrics(node, "application/openmetrics-text;version=1.0.0")
        names = {family.name for family in openmetrics.text_string_to_metric_families(text)}
        return {"swarm_node_info", "container_cpu_usage_seconds"} <= names

    until(both_parts)


@pytest.mark.parametrize(("runtime", "node"), NODE_BY_RUNTIME.items())
def test_node_describes_itself(measured: MeasuredCluster, runtime: str, node: str) -> None:
    page = measured.page(node)
    node_id = json.loads(measured.do("node", "inspect", node))[0]["ID"]
    assert page.value("swarm_node_info", node_id=node_id) == 1
    assert page.value("node_meta", node_id=node_id, node_name=node) == 1
    assert page.value("engine_daemon_engine_info", runtime=runtime) == 1
    assert page.value("swarm_node_manager") == node.startswith("manager")
    assert 89 < page.value("swarm_certificate_expiry_seconds") / 86400 <= 90
    assert page.value("swarm_loop_lag_seconds_count") > 0
    size = page.value("swarm_state_folder_size_bytes")
    assert size == shutil.disk_usage(measured.folder).total
    assert 0 < page.value("swarm_state_folder_available_bytes") < size
    assert page.value("process_resident_memory_bytes") > 0
    assert page.find("container_network_receive_bytes_total", id="/")


@pytest.mark.parametrize("node", ["worker-1", "worker-2"])
def test_container_has_cadvisors_labels_and_few_series(
    measured: MeasuredCluster, node: str
) -> None:
    page = measured.page(node)
    (task_id,) = (task for task, on in measured.running("shop_web").items() if on == node)
    (seen,) = page.find("container_last_seen", container_label_com_docker_swarm_task_id=task_id)
    name = f"shop_web.{seen.labels['container_label_com_docker_swarm_node_id']}.{task_id}"
    assert seen.labels["id"].startswith("/docker/")
    assert seen.labels["name"] == seen.labels["container_label_com_docker_swarm_task_name"] == name
    assert seen.labels["image"].startswith("swarm/demo")
    assert seen.labels["container_label_com_docker_stack_namespace"] == "shop"
    series = [line for line in page.text.splitlines() if task_id in line]
    print(f"a container has {len(series)} series")
    assert len(series) <= SERIES_OF_CONTAINER_MAX
    assert page.value("engine_daemon_container_actions_seconds_count", action="start") >= 1
    assert page.value("engine_daemon_network_actions_seconds_count", action="connect") >= 1
    assert page.value("engine_daemon_network_actions_seconds_sum", action="update") > 0


def test_secrets_variables_and_labels_are_not_on_the_page(measured: MeasuredCluster) -> None:
    for node in NODES:
        page = measured.page(node)
        assert page.of_service("plain") or page.of_service("shop_web")
        assert MARKER not in page.text


@pytest.mark.parametrize(("runtime", "node"), NODE_BY_RUNTIME.items())
def test_usage_is_within_five_percent(measured: MeasuredCluster, runtime: str, node: str) -> None:
    name, is_isolated = f"load-{runtime}", runtime != "process"
    limits = ("--limit-cpu", "0.5", "--limit-memory", "256MiB") if is_isolated else ()
    host = measured.node(node).host
    with socket.create_server((host, 0)) as free:
        port = free.getsockname()[1]
    publish = ("--publish", f"mode=host,published={port},target=8000")
    options = (*limits, *publish, "--constraint", f"node.hostname=={node}")
    measured.create(name, *options, "swarm/demo", "busybox", "sh", "-c", LOAD)
    (task_id,) = measured.running(name)
    pid = json.loads(measured.do("inspect", task_id))[0]["Status"]["ContainerStatus"]["PID"]

    with until(lambda: _connect_to_task(host, port)) as client:
        before, cpu_before_s = measured.page(node).of_service(name), _cpu_s(pid)
        client.sendall(bytes(SENT_BYTES))
    until(lambda: "loaded" in measured.do("service", "logs", name), 120)
    expected = {
        "container_cpu_usage_seconds_total": _cpu_s(pid) - cpu_before_s,
        "container_memory_rss": HELD_BYTES,
        "container_memory_usage_bytes": HELD_BYTES,
        "container_memory_working_set_bytes": HELD_BYTES,
    }
    if is_isolated:
        expected["container_network_receive_bytes_total"] = SENT_BYTES
    else:
        expected["container_fs_writes_bytes_total"] = _written_bytes(pid)
    after = measured.page(node).of_service(name)
    growth = {metric: after[metric] - before[metric] for metric in after}
    print(runtime, {metric: (growth[metric], value) for metric, value in expected.items()})

    assert {metric: growth[metric] for metric in expected} == pytest.approx(expected, rel=0.05)
    assert after["container_spec_memory_limit_bytes"] == (256 << 20 if is_isolated else 0)
    assert ("container_network_receive_bytes_total" in after) == is_isolated
    if is_isolated:
        (seen,) = measured.page(node).find("container_last_seen", **{SERVICE: name})
        _check_traffic_in_stats(measured, task_id, seen.labels["id"].removeprefix("/docker/"))
    measured.do("service", "rm", name)


def _connect_to_task(host: str, port: int) -> socket.socket | None:
    """Return a connection once the task itself answers, rather than only the node's proxy."""
    client = socket.socket()
    with suppress(ConnectionError):
        client.connect((host, port))
        if client.recv(6, socket.MSG_WAITALL):
            return client
    client.close()
    return None


def _cpu_s(pid: int) -> float:
    """Return the CPU time that the kernel has charged to a process and its descendants."""
    stats = (Path(f"/proc/{each.pid}/stat").read_text() for each in process_tree({pid}, set()))
    ticks = sum(int(field) for stat in stats for field in stat.split()[13:17])
    return ticks / os.sysconf("SC_CLK_TCK")


def _written_bytes(pid: int) -> int:
    lines = Path(f"/proc/{pid}/io").read_text().splitlines()
    return int(dict(line.split(": ") for line in lines)["write_bytes"])


def _check_traffic_in_stats(measured: MeasuredCluster, task_id: str, container_id: str) -> None:
    """Check the received bytes in `swarmctl stats` and in Docker's own client."""
    words = ("stats", "--no-stream", "--format", "{{.NetIO}}")
    docker = ("docker", "--host", f"unix://{measured.node('manager-1').docker_socket}")
    by_docker = subprocess.check_output([*docker, *words, container_id], text=True)
    for shown in (measured.do(*words, task_id), by_docker):
        assert float(shown.partition("MB / ")[0]) == pytest.approx(SENT_BYTES / 1e6, rel=0.05)


def test_health_checks_are_counted_on_every_runtime(measured: MeasuredCluster) -> None:
    # Failures before the first success may be of extra checks, which don't count.
    fails_once = "echo >>runs; test $(wc -l <runs) != 3"
    check = ("--health-cmd", fails_once, "--health-interval", "1s")
    measured.create("checked", "--mode", "global", *check, "swarm/demo", "sleep", "600")
    for node in NODE_BY_RUNTIME.values():
        until(lambda n=node: measured.page(n).value("engine_daemon_health_checks_total") >= 4, 60)
        assert measured.page(node).value("engine_daemon_health_checks_failed_total") == 1
    measured.do("service", "rm", "checked")


@pytest.mark.timeout(900)
def test_removed_tasks_leave_no_series(measured: MeasuredCluster) -> None:
    def pages() -> str:
        return "".join(measured.complete_text(node) for node in NODES[:3])

    replicas = ("--replicas", str(TASKS), "--constraint", "node.role==manager")
    words = ("service", "create", "--quiet", "--name", "many", *replicas)
    measured.do(*words, "swarm/demo", "sleep", "900", timeout_s=600)
    tasks = json.loads(measured.do("inspect", *measured.running("many")))
    began = time.monotonic()
    text = pages()
    print(f"three pages with {TASKS} tasks: {len(text)} bytes in {time.monotonic() - began:.2f} s")
    assert len(re.findall(r'^container_last_seen.*name="many"', text, re.MULTILINE)) == TASKS

    measured.do("service", "rm", "many")
    folders = [Path(f"/proc/{task['Status']['ContainerStatus']['PID']}") for task in tasks]
    until(lambda: not any(folder.exists() for folder in folders), 300)
    text = pages()
    assert not [task["ID"] for task in tasks if task["ID"] in text]
    assert '"many"' not in text


def test_page_outlives_a_killed_agent(measured: MeasuredCluster) -> None:
    def kill_and_fetch() -> Page | None:
        # On a busy machine, the next agent may be up before we have fetched the page.
        processes.kill_all(measured.agent("manager-2"))
        killed = time.monotonic()
        page = Page(measured.fetch_metrics("manager-2"))
        print(f"the page came {time.monotonic() - killed:.2f} s after the kill")
        return None if page.value("swarm_agent_up") else page

    page = until(kill_and_fetch)
    assert page.value("swarm_raft_term") >= 1
    assert not page.of_service("plain")
    until(lambda: measured.page("manager-2").of_service("plain"), 60)


def test_page_outlives_a_frozen_agent(measured: MeasuredCluster) -> None:
    agent = measured.agent("manager-3")
    processes.signal_all(agent, signal.SIGSTOP)
    try:
        assert Page(measured.fetch_metrics("manager-3")).value("swarm_agent_up") == 0
    finally:
        processes.signal_all(agent, signal.SIGCONT)
    until(lambda: measured.page("manager-3").of_service("plain"), 60)
