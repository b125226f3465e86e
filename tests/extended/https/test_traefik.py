"""Traefik, Prometheus and caddy-docker-proxy find a stack's tasks through Docker's API."""

from __future__ import annotations

import json
import ssl
import time
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import pytest

from tests.support.docker.cli import DockerCli
from tests.support.https.site import DOMAIN, STACK_FILE, HttpsSite, start_site
from tests.support.https.visitor import Visitor
from tests.support.needs import find_program
from tests.support.networks.callers import Answer
from tests.support.networks.lab import IMAGE, IMAGE_MOUNT, SLOW_HEARTBEAT, Lab
from tests.support.networks.settings import FULL_SIZE
from tests.support.networks.traffic import send_traffic, wait_for_more, wait_until_balanced
from tests.support.paths import ROOT
from tests.support.waiting import WAIT_S, until

pytestmark = [pytest.mark.timeout(400), pytest.mark.xdist_group("traefik")]

WEB, NETWORK = "shop_web", "traefik-public"
# With TLS, 100 requests a second keep two slow cores busy, and CI runs another test on them.
REQUESTS_PER_S = 100 if FULL_SIZE else 25
PROMETHEUS_SETTINGS = """
global: {scrape_interval: 1s}
scrape_configs:
  - job_name: shop
    dockerswarm_sd_configs: [{host: "unix:///var/run/docker.sock", role: tasks}]
    relabel_configs:
      - {source_labels: [__meta_dockerswarm_service_name], regex: shop_web, action: keep}
      - {source_labels: [__meta_dockerswarm_task_desired_state], regex: running, action: keep}
  - job_name: services
    dockerswarm_sd_configs: [{host: "unix:///var/run/docker.sock", role: services}]
    relabel_configs:
      - {source_labels: [__meta_dockerswarm_service_name], regex: shop_web, action: keep}
"""


class DistantVisitor(Visitor):
    """Sends its request a round trip after the handshake, which is longer than a drain waits."""

    def request_page(self, connection: ssl.SSLSocket) -> Answer:
        time.sleep(0.5)
        return super().request_page(connection)


def connect_docker(lab: Lab) -> DockerCli:
    return DockerCli(lab.managers[0].path("/run/swarm/docker.sock"))


@pytest.fixture(scope="module")
def site() -> Iterator[HttpsSite]:
    """Yield a cluster on which Docker's own client has deployed Traefik and a shop."""
    with start_site() as started:
        docker, deploy = (
            connect_docker(started.lab),
            ("stack", "deploy", "--resolve-image=never"),
        )
        dockerfile = ROOT / "deploy/certificates/Dockerfile"
        started.lab.swarmctl(f"build -f {dockerfile} -t swarm-certificates {ROOT}")
        docker.do(*deploy, "-c", str(STACK_FILE), "traefik")
        docker.do(
            *deploy, "-c", str(started.application_file("shop", DOMAIN, 3, has_labels=True)), "shop"
        )
        started.lab.wait_for_tasks("traefik_traefik", 3)
        yield started


def test_all_replicas_answer_through_every_node(site: HttpsSite) -> None:
    wait_until_balanced(site.list_targets(), site.lab.wait_for_tasks(WEB, 3))


def test_http_is_redirected_to_https(site: HttpsSite) -> None:
    wait_until_balanced(site.list_targets(), site.lab.wait_for_tasks(WEB, 3))
    for node in site.lab.nodes:
        curl = f"curl -s -o /dev/null -w '%{{redirect_url}}' --connect-to ::{node.address}:"
        assert site.lab.outside.run(f"{curl} http://{DOMAIN}/a") == f"https://{DOMAIN}/a"


def test_application_sees_the_address_of_the_visitor(site: HttpsSite) -> None:
    wait_until_balanced(site.list_targets(), site.lab.wait_for_tasks(WEB, 3))
    clients = {visitor.ask(host, port).client for visitor, host, port in site.list_targets()}
    assert clients == {site.lab.outside.address}


def test_prometheus_scrapes_each_task_and_the_service(site: HttpsSite) -> None:
    lab, settings = site.lab, site.lab.outside.path("/run/prometheus.yml")
    settings.write_text(PROMETHEUS_SETTINGS)
    lab.swarmctl(f"config create prometheus.yml {settings}")
    lab.swarmctl(
        f"service create --detach --name prometheus --constraint node.role==manager {IMAGE_MOUNT} "
        "--mount type=bind,src=/var/run/swarm/docker-read.sock,dst=/var/run/docker.sock "
        f"--network {NETWORK} --config prometheus.yml {IMAGE} "
        f"{find_program('prometheus')} --config.file=/prometheus.yml --storage.tsdb.path=/tmp/data"
    )
    [prometheus] = lab.wait_for_tasks("prometheus", 1)
    tasks = lab.wait_for_tasks(WEB, 3)

    def list_scraped(job: str = "shop") -> dict[str, str]:
        query = quote(f'task{{job="{job}"}}')
        text = prometheus.run(f"curl -sf http://127.0.0.1:9090/api/v1/query?query={query} || true")
        series: list[Any] = json.loads(text)["data"]["result"] if text else []
        return {one["metric"]["id"]: one["metric"]["instance"] for one in series}

    until(lambda: len(list_scraped()) == len(tasks), WAIT_S, "all tasks are scraped")
    assert list_scraped() == {task.id: f"{task.address_by_network[NETWORK]}:80" for task in tasks}
    until(lambda: list_scraped("services"), WAIT_S, "the service is scraped")
    address = "{{(index .Endpoint.VirtualIPs 0).Addr}}"
    virtual_ip = connect_docker(lab).do("service", "inspect", "-f", address, WEB).split("/")[0]
    assert set(list_scraped("services").values()) == {f"{virtual_ip}:80"}
    lab.client.services.remove("prometheus")


def test_requests_of_caddy_docker_proxy_succeed(site: HttpsSite) -> None:
    """The plugin can't be installed here. So this replays the requests in its source code.

    They are in loader.go, generator/generator.go and generator/services.go.
    """
    docker, tasks = connect_docker(site.lab), site.lab.wait_for_tasks(WEB, 3)

    def get(path: str, **filters: list[str]) -> Any:
        as_sets = {key: dict.fromkeys(values, True) for key, values in filters.items()}
        query = f"?filters={quote(json.dumps(as_sets))}" if filters else ""
        with docker.get(f"/v1.51{path}{query}") as response:
            assert response.status == 200, response.read()
            return None if path == "/events" else json.load(response)

    with docker.get("/_ping", "HEAD") as response:
        assert response.status == 200
    get("/events", scope=["swarm", "local"], type=["service", "container", "config", "network"])
    assert get("/info")["Swarm"]["LocalNodeState"] == "active"
    config_id = docker.do("config", "create", "--label=caddy", "Caddyfile", "-", stdin="a")
    assert config_id in [config["ID"] for config in get("/configs")]
    assert get(f"/configs/{config_id}")["Spec"]["Data"] == "YQ=="

    # The plugin finds its own container by its hostname, and serves that container's networks.
    hostname = (tasks[0].process / "root/etc/hostname").read_text().strip()
    own = get(f"/containers/{hostname}/json")
    assert own["Id"] in [container["Id"] for container in get("/containers/json")]
    network_id = own["NetworkSettings"]["Networks"][NETWORK]["NetworkID"]
    assert get(f"/networks/{network_id}")["Ingress"] is False
    assert network_id in [network["Id"] for network in get("/networks")]

    [service] = [one for one in get("/services") if one["Spec"]["Name"] == WEB]
    assert {
        address.partition("/")[0]
        for task in get("/tasks", **{"service": [service["ID"]], "desired-state": ["running"]})
        for attachment in task["NetworksAttachments"]
        for address in attachment["Addresses"]
        if attachment["Network"]["ID"] == network_id
    } == {task.address_by_network[NETWORK] for task in tasks}


def test_update_of_traefik_keeps_distant_requests(site: HttpsSite) -> None:
    lab = site.lab
    lab.swarmctl(f"swarm update --dispatcher-heartbeat {SLOW_HEARTBEAT}")
    wait_until_balanced(6 * site.list_targets(), lab.wait_for_tasks(WEB, 3))
    targets = site.list_targets(DistantVisitor(lab.outside.process, DOMAIN))
    with send_traffic(targets, 10, WAIT_S) as outcomes:
        lab.swarmctl("service update --quiet --force traefik_traefik")
        wait_for_more(outcomes, 20)
    assert [outcome for outcome in outcomes if outcome.error] == []


def test_only_requests_to_a_killed_task_fail(site: HttpsSite) -> None:
    lab, targets = site.lab, site.list_targets()
    lab.swarmctl(f"swarm update --dispatcher-heartbeat {SLOW_HEARTBEAT}")
    lab.scale_service(WEB, 1)
    wait_until_balanced(targets, lab.wait_for_tasks(WEB, 1))

    with send_traffic(targets, REQUESTS_PER_S, WAIT_S) as outcomes:
        lab.scale_service(WEB, 5)
        wait_until_balanced(targets, lab.wait_for_tasks(WEB, 5))
        lab.scale_service(WEB, 2)
        lab.find_leader().restart_swarmd(lab.runtime)
        lab.wait_for_tasks(WEB, 2)
        lab.swarmctl(f"service update --quiet --force {WEB}")
        drained = lab.wait_for_tasks(WEB, 2)[-1].node
        lab.swarmctl(f"node update --availability drain {drained.name}")
        until(lambda: all(t.node != drained for t in lab.wait_for_tasks(WEB, 2)), WAIT_S)
        lab.swarmctl(f"node update --availability active {drained.name}")
        wait_until_balanced(targets, tasks := lab.wait_for_tasks(WEB, 2))
        before_kill = time.time()
        tasks[0].kill()
        until(lambda: not tasks[0].process.exists(), WAIT_S, "the task has died")
        after_kill = time.time()
        until(lambda: tasks[0] not in lab.wait_for_tasks(WEB, 2), WAIT_S, "a new task runs")
        wait_for_more(outcomes, 100)

    failures = [outcome for outcome in outcomes if outcome.error]
    slowest_s = max(outcome.duration_s for outcome in outcomes)
    print(
        f"{len(failures)} of {len(outcomes)} requests failed. The slowest took {slowest_s:.1f} s."
    )
    assert not [
        failure
        for failure in failures
        if not before_kill - failure.duration_s <= failure.started_at <= after_kill
    ]
    lab.scale_service(WEB, 3)
