"""Runs the monitoring stack on five machines, breaks things, and waits for the alerts."""

from __future__ import annotations

import json
import re
import time
from collections import Counter
from collections.abc import Iterator

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from swarm import api
from swarm.client import NotFoundError
from swarm.manager.metrics import EVERY_MANAGER
from tests.support.linux.leftovers import check_log
from tests.support.monitoring.stack import (
    ALERTMANAGER_IMAGE,
    DASHBOARD,
    GRAFANA_PASSWORD,
    PROGRAMS,
    Prometheus,
    deploy_stack,
    http_get,
    until_answered,
)
from tests.support.needs import require
from tests.support.networks.lab import IMAGE, IMAGE_MOUNT, STATE, SWARMD, Lab, Node, start_lab
from tests.support.paths import ROOT
from tests.support.waiting import WAIT_S, until

pytestmark = [pytest.mark.timeout(600), pytest.mark.xdist_group("prometheus")]

# The manager n3 keeps its state on a small disk of its own, which the tests freeze and fill.
_DISK = f"{STATE}/node"
_WITH_METRICS = "env SWARMD_METRICS_ADDR=0.0.0.0:9323"


def start_node(node: Node, runtime: str) -> None:
    if node.name == "n3":
        image = f"{STATE}/disk.img"
        node.shell(f"truncate -s 400M {image} && mkfs.ext4 -q -m 0 {image}")
        node.shell(f"mkdir {_DISK} && mount -o loop {image} {_DISK}")
    node.start_swarmd(runtime, _WITH_METRICS)


@pytest.fixture(scope="module")
def monitored(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    require(*PROGRAMS)
    with start_lab(start_node=start_node) as started:
        deploy_stack(started, tmp_path_factory.mktemp("stack"))
        yield started
        for node in started.nodes:
            check_log(node.name, node.read_log())


@pytest.fixture(scope="module")
def prometheus(monitored: Lab) -> Prometheus:
    """Return the Prometheus of n1, once it scrapes swarmd and node-exporter on all five nodes."""
    monitored.wait_for_tasks("monitoring_prometheus", 3)
    started, server = time.monotonic(), Prometheus(monitored.nodes[0])
    server.wait_for('sum(up{job="swarm", instance=~"n[1-5]"}) == 5')
    print(f"Prometheus has scraped all nodes {time.monotonic() - started:.1f} s after its start")
    server.wait_for('sum(up{job="node-exporter", instance=~"n[1-5]"}) == 5')
    return server


def scrape(node: Node) -> list[Sample]:
    families = text_string_to_metric_families(http_get(node, 9323, "/metrics").decode())
    return [sample for family in families for sample in family.samples]


def value_on(node: Node, name: str, **labels: str) -> float:
    """Return the sum of the series with these labels on a node's page."""
    found = (s for s in scrape(node) if s.name == name and labels.items() <= s.labels.items())
    return sum(sample.value for sample in found)


def wait_for_leader(managers: list[Node]) -> Node:
    def list_leaders() -> list[Node]:
        return [node for node in managers if value_on(node, "swarm_node_up")]

    return until(list_leaders, WAIT_S, "a manager publishes the leader's metrics")[0]


def create_config(monitored: Lab, name: str, data: bytes) -> None:
    monitored.client.configs.create(
        api.ConfigSpec(annotations=api.Annotations(name=name), data=data)
    )


def create_script(monitored: Lab, name: str, script: str, flags: str = "") -> None:
    monitored.swarmctl(
        f"service create --detach --name {name} {IMAGE_MOUNT} --stop-grace-period 0s {flags} "
        f"{IMAGE} sh -c '{script}'"
    )


def test_managers_report_what_the_cluster_holds(monitored: Lab, prometheus: Prometheus) -> None:
    reserve = "--reserve-cpu 0.25 --reserve-memory 10M --constraint node.hostname==n4"
    create_script(monitored, "web", "sleep inf", f"--replicas 2 {reserve}")
    create_script(monitored, "job", "true", "--mode replicated-job")
    create_script(monitored, "migration", "true", "--restart-condition on-failure")
    with pytest.raises(NotFoundError):
        monitored.client.services.get("missing")
    for expression in (
        'swarm_service_replicas_desired{service="web"} == 2',
        'swarm_service_replicas_running{service="web"} == 2',
        'swarm_service_replicas_running{stack="monitoring", service=~".*exporter"} == 5',
        'swarm_node_cpu_reserved{node="n4"} == 0.5',
        'swarm_node_memory_bytes_reserved{node="n4"} == 20 * 2^20',
        'count(swarm_manager_tasks_total{state="complete"} == 2) == 3',
        'sum(swarm_service_replicas_desired{service=~"job|migration"}) == 0',
        'count(swarm_manager_tasks_total{state="running"} == 11) == 3',
        'count(swarm_manager_nodes{state="ready"} == 5) == 3',
        "count(swarm_manager_services_total == 6) == 3",
        "sum(swarm_dispatcher_sessions) == 5",
        "sum(swarm_dispatcher_scheduling_delay_seconds_count) >= 11",
        "sum(swarm_raft_peer_reachable) == 3",
        'sum(swarm_api_requests_total{method="GetService", code="NOT_FOUND"}) >= 1',
        'sum(swarm_api_request_seconds_count{method="CreateService"}) >= 3',
    ):
        prometheus.wait_for(expression)
    for name in ("web", "job", "migration"):
        monitored.client.services.remove(name)
    prometheus.wait_for('absent({service="web"})')


@pytest.mark.usefixtures("prometheus")
def test_series_are_documented_and_limited(monitored: Lab) -> None:
    leader = wait_for_leader(monitored.managers)
    leader.machine.run(
        "promtool", "check", "metrics", stdin=http_get(leader, 9323, "/metrics").decode()
    )
    samples, reference = scrape(leader), (ROOT / "docs/reference/metrics.md").read_text()
    families = Counter(re.sub("_(bucket|sum|count)$", "", sample.name) for sample in samples)
    assert [name for name in families if f"`{name}`" not in reference] == []
    # Requests can add 280 series (test_request_metrics.py), and a manager may have 400.
    assert sum(families[known.name] for known in EVERY_MANAGER.definitions) <= 120
    for label in ("service", "node"):
        counts = Counter(sample.labels[label] for sample in samples if label in sample.labels)
        assert max(counts.values()) <= 8


def test_every_query_of_the_dashboard_has_data(monitored: Lab, prometheus: Prometheus) -> None:
    create_script(monitored, "unfit", "true", "--constraint node.hostname==nowhere")
    variables = [one for one in DASHBOARD["templating"]["list"] if one["type"] == "query"]
    values = {f"${one['name']}": one["allValue"] for one in variables} | {"$__rate_interval": "1m"}
    queries = [t["expr"] for panel in DASHBOARD["panels"] for t in panel.get("targets", ())]
    for variable in variables:
        series, _, label = variable["query"].removeprefix("label_values(")[:-1].rpartition(", ")
        queries.append(f'{series} and {{{label}=~".+"}}')
    for query in queries:
        prometheus.wait_for(re.sub(r"\$\w+", lambda name: values[name[0]], query))
    monitored.client.services.remove("unfit")


@pytest.mark.usefixtures("prometheus")
def test_grafana_finds_its_dashboard_and_prometheus(monitored: Lab) -> None:
    (grafana,) = monitored.wait_for_tasks("monitoring_grafana", 1)

    def read(path: str) -> str:
        return (grafana.process / f"root{path}").read_text()

    assert read("/run/secrets/grafana-password") == GRAFANA_PASSWORD
    settings = "/etc/grafana/provisioning"
    (provider,) = yaml.safe_load(read(f"{settings}/dashboards/swarm.yml"))["providers"]
    assert json.loads(read(f"{provider['options']['path']}/swarm.json")) == DASHBOARD
    (source,) = yaml.safe_load(read(f"{settings}/datasources/swarm.yml"))["datasources"]
    ask = f"exec monitoring_grafana.1 /bin/busybox wget -qO- {source['url']}/-/ready"
    assert "Ready" in monitored.swarmctl(ask)


def test_broken_services_raise_alerts(monitored: Lab, prometheus: Prometheus) -> None:
    create_config(monitored, "routes", b"{route: {receiver: me}, receivers: [{name: me}]}")
    monitored.swarmctl(
        f"service create --detach --name alertmanager {IMAGE_MOUNT} --network monitoring "
        "--label prometheus-job=alertmanager --label prometheus-port=9093 --config routes "
        f"{ALERTMANAGER_IMAGE} --config.file=/routes --cluster.listen-address="
    )
    # If Prometheus found Alertmanager later, it would take a minute to send the alerts again.
    until(prometheus.has_alertmanager, WAIT_S, "Prometheus finds Alertmanager")
    create_script(monitored, "huge", "true", "--reserve-memory 1000000G")
    fill = "head -c 59M /dev/zero >/dev/shm/fill; sleep inf"
    create_script(monitored, "hungry", fill, "--limit-memory 64M")
    create_script(monitored, "broken", "sleep inf", "--restart-delay 2s --replicas 2")
    monitored.wait_for_tasks("broken", 2)
    prometheus.wait_for('swarm_service_task_failures_total{service="broken"} == 0')
    monitored.swarmctl("service update --detach --update-parallelism 0 --entrypoint false broken")
    # A paused update returns to the old version, so its tasks don't fail often enough.
    flags = "--restart-delay 2s --replicas 2 --label swarm.restart.max-delay=0"
    create_script(monitored, "crashing", "exit 1", flags)
    service_by_alert = {
        "SwarmTaskHasNoNode": "huge",
        "SwarmServiceLacksTasks": "huge",
        "SwarmUpdatePaused": "broken",
        "SwarmTasksFailing": "crashing",
    }
    for alert, service in service_by_alert.items():
        prometheus.wait_for_alert(alert, service=service)
    for name in ("broken", "crashing"):
        monitored.client.services.remove(name)
    prometheus.wait_for_alert("SwarmTaskNearMemoryLimit")
    (alertmanager,) = monitored.wait_for_tasks("alertmanager", 1)
    until_answered(
        lambda: b"#swarm" in http_get(alertmanager, 9093, "/api/v2/alerts"),
        "Alertmanager has an alert with its runbook",
    )
    for name in ("huge", "hungry", "alertmanager"):
        monitored.client.services.remove(name)
    prometheus.wait_until_resolved(*service_by_alert, "SwarmTaskNearMemoryLimit")


def test_slow_and_full_disk_raises_alerts(monitored: Lab, prometheus: Prometheus) -> None:
    node = monitored.nodes[2]
    size, free = map(int, node.shell(f"df -B1 --output=size,avail {_DISK}").split()[2:])
    node.shell(f"fallocate -l {free - size // 20} {_DISK}/ballast")

    def write_to_frozen_disk() -> bool:
        # The shell thaws the disk by itself, so a failing test can't leave it frozen.
        node.shell(f"fsfreeze -f {_DISK}; (sleep 0.5; fsfreeze -u {_DISK}) >/dev/null 2>&1 &")
        create_config(monitored, f"write-{time.monotonic_ns()}", b"x")
        node.shell(f"touch {_DISK}/thawed")  # This write waits until the disk is thawed.
        return prometheus.is_firing("SwarmSlowDisk", instance="n3")

    until(write_to_frozen_disk, WAIT_S, "SwarmSlowDisk fires")
    prometheus.wait_for_alert("SwarmDiskAlmostFull", instance="n3")
    node.shell(f"rm {_DISK}/ballast")
    prometheus.wait_until_resolved("SwarmSlowDisk", "SwarmDiskAlmostFull", instance="n3")


def test_lost_managers_raise_alerts(monitored: Lab, prometheus: Prometheus) -> None:
    def force_election() -> None:
        leader = wait_for_leader(monitored.managers)
        with leader.paused():
            wait_for_leader([node for node in monitored.managers if node is not leader])
        until(
            lambda old=leader: not value_on(old, "swarm_node_up"), WAIT_S, "the old leader follows"
        )

    def elect_and_check() -> bool:
        force_election()
        return prometheus.is_firing("SwarmFrequentElections")

    for _ in range(3):
        force_election()
    # On a slow machine, the first elections can leave the alert's window before the fourth ends.
    until(elect_and_check, 2 * WAIT_S, "SwarmFrequentElections fires")
    prometheus.wait_for("max(swarm_raft_leader_changes_total) >= 4")
    _, second, third = monitored.managers
    third.signal_processes(SWARMD)
    prometheus.wait_for_alert("SwarmNodeDown", node="n3")
    prometheus.wait_for_alert("SwarmCannotLoseManager")
    with second.cut_off():
        prometheus.wait_for_alert("SwarmNoLeader")
    third.start_swarmd(monitored.runtime, _WITH_METRICS)
    prometheus.wait_until_resolved(
        "SwarmNoLeader", "SwarmNodeDown", "SwarmCannotLoseManager", "SwarmFrequentElections"
    )
