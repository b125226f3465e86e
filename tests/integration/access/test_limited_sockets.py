"""Tests for the Docker sockets that hide passwords and can't control the cluster."""

from __future__ import annotations

import asyncio
import base64
import json
import re
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any
from urllib.parse import quote

import aiodocker
import pytest

from swarm import api
from swarm.client import Client
from swarm.gateways.certificates.dns_check import AddressRecord
from swarm.gateways.certificates.domains import Domain
from swarm.gateways.certificates.failover import NodeState, Withdrawn
from swarm.gateways.certificates.keys import Keys
from swarm.gateways.certificates.lease import Lease
from swarm.gateways.certificates.orders import Limit, Progress
from swarm.gateways.certificates.replica import StoreError
from swarm.gateways.certificates.store import ConfigStore
from swarm.gateways.engine_api.server import ROUTES
from swarm.host.sockets.unix_path import docker_socket_of
from swarm.model.docker.access import Access
from tests.support.docker.cli import DockerCli
from tests.support.loopback.daemons import Daemon, Daemons
from tests.support.waiting import until

pytestmark = pytest.mark.xdist_group("limited-sockets")


PASSWORD = "hunter2"
HASH = f"$apr1${PASSWORD}${'a' * 22}"
READABLE = {
    *("/version", "/info", "/events", "/containers/json", "/containers/{id}/json"),
    *(f"/{noun}s{end}" for noun in ("node", "service", "task", "network") for end in ("", "/{id}")),
}
LIMITED = [Access.READ, Access.LOGS, Access.CERTIFICATES]


@dataclass(frozen=True)
class Manager:
    """A manager whose objects have PASSWORD in many fields. `id_by_noun` names one of each kind."""

    docker_by_access: dict[Access, DockerCli]
    id_by_noun: dict[str, str]

    def call(self, access: Access, method: str, path: str, body: Any = None) -> tuple[int, str]:
        text = json.dumps(body) if body else ""
        with self.docker_by_access[access].get(path, method, text) as response:
            return response.status, response.read().decode()

    def read(self, access: Access, route: str) -> str:
        """Return the answer to a GET request, with a real id in place of the placeholder."""
        path = route.format(id=self.id_by_noun.get(route.split("/")[1]))
        status, text = self.call(access, "GET", f"{path}?all=1&since=1&until={time.time():.3f}")
        assert status == 200, text
        return text


@pytest.fixture(scope="module")
def manager() -> Iterator[Manager]:
    daemons = Daemons()
    try:
        [daemon] = daemons.cluster(1)
        clients = {access: DockerCli(docker_socket_of(daemon.socket, access)) for access in Access}
        create_site(daemon)
        yield Manager(clients, create_objects(clients[Access.FULL]))
    finally:
        daemons.close()


@pytest.fixture
async def store(manager: Manager) -> AsyncIterator[ConfigStore]:
    """Return the certificate service's view of the cluster."""
    path = manager.docker_by_access[Access.CERTIFICATES].path
    async with aiodocker.Docker(f"unix://{path}", api_version="v1.41") as docker:
        yield ConfigStore(docker, Keys(b"k" * 32).cipher)


def create_site(daemon: Daemon) -> None:
    spec = api.ServiceSpec(annotations={"name": "site"}, replicated={"replicas": 0})
    spec.task.container.image = "swarm/demo"
    spec.domains.add(
        name="a.org", port=80, protocol=api.DOMAIN_PROTOCOL_GRPC, passwords={"a": HASH}
    )
    spec.domains.add(name="b.org", redirect="a.org", allow=["::1/128"])
    with Client.from_env({"SWARM_HOST": f"unix://{daemon.socket}"}) as client:
        client.networks.create(api.NetworkSpec(annotations={"name": "swarm-proxy"}))
        client.services.create(spec)


def create_objects(docker: DockerCli) -> dict[str, str]:
    create = "service create --detach --no-resolve-image --restart-condition=none"
    flags = (
        f"--secret={PASSWORD} --config={PASSWORD} --health-cmd={PASSWORD} --log-driver=splunk "
        f"--log-opt=splunk-token={PASSWORD} --mount=dst=/data,volume-opt=o={PASSWORD}"
    )
    for command in (
        f"secret create {PASSWORD} -",
        f"config create {PASSWORD} -",
        f"network create --driver=overlay --opt=key={PASSWORD} back",
        f"{create} --name=broken --entrypoint=/{PASSWORD} swarm/demo",
        f"{create} --name=web --label=traefik.enable=true --env=KEY={PASSWORD} swarm/demo",
        f"{create} --name=idle --replicas=0 {flags} swarm/demo serve {PASSWORD}",
        f"container create swarm/demo serve {PASSWORD}",
        "service update --detach --no-resolve-image --label-add=updated=yes web",
    ):
        docker.do(*command.split(), stdin=PASSWORD)
    until(lambda: docker.do("service", "ps", "--format={{.Error}}", "broken"), saying="an error")
    return {
        "containers": until(lambda: docker.do("ps", "-q", "--filter=name=web"), saying="web runs"),
        "tasks": docker.do("service", "ps", "-q", "broken"),
        "services": "web",
        "networks": "back",
        "nodes": docker.do("node", "ls", "-q"),
    }


def config(name: str, size: int = 1, **fields: Any) -> dict[str, Any]:
    data = base64.b64encode(b"x" * size).decode()
    return {"Name": name, "Labels": {"swarm.certificate": ""}, "Data": data} | fields


@pytest.mark.parametrize("access", LIMITED)
def test_all_other_routes_and_methods_are_forbidden(manager: Manager, access: Access) -> None:
    allowed = {("GET", path) for path in READABLE}
    if access is Access.CERTIFICATES:
        allowed |= {(r.method, r.path) for r in ROUTES if r.path.startswith("/configs")}
        allowed.add(("GET", "/domains"))
    if access is Access.LOGS:
        starts = ("", "/containers/{id}", "/services/{id}", "/tasks/{id}")
        allowed |= {("GET", f"{start}/logs") for start in starts}
    # These paths also match a route with a placeholder, which looks for an object with that name.
    allowed |= {
        (method, re.sub(r"{id}$", name, path))
        for method, path in allowed
        for name in ("create", "prune")
    }
    allowed.add(("GET", "/containers/buildx_buildkit_{builder}/json"))
    for path in {"/domains", *(route.path for route in ROUTES)}:
        for method in ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"):
            for version in ("", "/v1.44") if (method, path) not in allowed else ():
                url = version + re.sub("{.*}", "web", path)
                assert manager.call(access, method, url)[0] == 403, (method, url)


@pytest.mark.parametrize("access", LIMITED)
def test_no_answer_contains_a_password(manager: Manager, access: Access) -> None:
    harmless = {route for route in READABLE if PASSWORD not in manager.read(Access.FULL, route)}
    assert harmless == {"/version", "/info", "/nodes", "/nodes/{id}"}
    assert [route for route in READABLE if PASSWORD in manager.read(access, route)] == []


def test_docker_reads_names_and_labels(manager: Manager) -> None:
    docker = manager.docker_by_access[Access.READ]
    [service] = json.loads(docker.do("service", "inspect", "web"))
    for spec in (service["Spec"], service["PreviousSpec"]):
        assert spec["Labels"]["traefik.enable"] == "true"
        assert spec["TaskTemplate"]["ContainerSpec"]["Env"] == ["KEY="]
    assert "web 1/1" in docker.lines("service", "ls", "--format={{.Name}} {{.Replicas}}")
    assert docker.do("service", "ps", "--format={{.CurrentState}}", "web").startswith("Running")
    assert docker.do("ps", "--filter=name=web", "--format={{.Names}}").startswith("web.1.")
    assert '"Type": "service"' in manager.read(Access.READ, "/events")


def test_collector_gets_the_lines_of_a_later_short_job(manager: Manager) -> None:
    docker, collector = (manager.docker_by_access[one] for one in (Access.FULL, Access.LOGS))
    with collector.get("/logs?follow=1&since=10m", "GET", "") as response:
        assert response.status == 200
        job = "service create --detach --no-resolve-image --mode=replicated-job --name=job"
        docker.do(*job.split(), "swarm/demo", "sh", "-c", "echo '\"ü' >&2")
        entry = next(one for one in map(json.loads, response) if one["service"] == "job")
    assert (entry["message"], entry["stream"]) == ('"ü', "stderr")
    assert entry["node"] == docker.do("node", "ls", "--format={{.Hostname}}")
    assert "demo listens" in collector.do("service", "logs", "web")
    docker.do("service", "rm", "job")


def test_proxy_sees_new_tasks_and_changed_nodes(manager: Manager) -> None:
    docker = manager.docker_by_access[Access.FULL]
    service_id = docker.do("service", "create", "--detach", "--no-resolve-image", "swarm/demo")
    filters = quote(json.dumps({"service": [service_id], "desired-state": ["running"]}))

    def list_slots() -> list[int]:
        _, text = manager.call(Access.READ, "GET", f"/tasks?filters={filters}")
        return sorted(task["Slot"] for task in json.loads(text))

    until(lambda: list_slots() == [1], saying="the first task")
    docker.do("service", "scale", "--detach", f"{service_id}=2")
    until(lambda: list_slots() == [1, 2], saying="the second task")
    docker.do("service", "rm", service_id)

    assert "rack" not in manager.read(Access.READ, "/nodes/{id}")
    docker.do("node", "update", "--label-add=rack=1", manager.id_by_noun["nodes"])
    until(lambda: "rack" in manager.read(Access.READ, "/nodes/{id}"), saying="the new label")


def test_large_service_makes_no_list_large(manager: Manager) -> None:
    large = {f"v{n}": "x" * 100_000 for n in range(4)}
    container = {"Image": "swarm/demo", "Labels": large, "Env": [f"{large['v0']}=1"]}
    spec = {
        "Name": "large",
        "Labels": large | {"prometheus-job": "large"},
        "Mode": {"Replicated": {"Replicas": 300}},
        "TaskTemplate": {"ContainerSpec": container, "Placement": {"Constraints": ["node.id==x"]}},
    }
    assert manager.call(Access.FULL, "POST", "/services/create", spec)[0] == 201

    def count_tasks(filters: dict[str, list[str]]) -> int:
        _, text = manager.call(Access.READ, "GET", f"/tasks?filters={quote(json.dumps(filters))}")
        return text.count('"ServiceID"')

    until(lambda: count_tasks({"label": ["prometheus-job"]}) == 300, saying="all tasks")
    for route in READABLE:
        assert len(manager.read(Access.READ, route)) < 1 << 20
    web = json.loads(manager.read(Access.READ, "/services/{id}"))["ID"]
    # So many requests are answered from one list of all tasks.
    assert {count_tasks({"service": [web], "desired-state": ["running"]}) for _ in range(60)} == {1}
    assert manager.call(Access.FULL, "DELETE", "/services/large")[0] == 200


def test_certificate_config_is_created_updated_and_removed(manager: Manager) -> None:
    def call(method: str, path: str, body: Any = None) -> tuple[int, str]:
        return manager.call(Access.CERTIFICATES, method, f"/configs{path}", body)

    spec = config("certificates.lease")
    assert call("POST", "/create", spec)[0] == 201
    [listed] = json.loads(call("GET", "")[1])
    assert listed["Spec"] == spec
    assert json.loads(call("GET", "/certificates.lease")[1]) == listed

    update = f"/certificates.lease/update?version={listed['Version']['Index']}"
    assert call("POST", update, spec | {"Labels": {"holder": "a"}})[0] == 403
    assert call("POST", update, spec | {"Labels": {"swarm.certificate": "a"}})[0] == 200
    assert "out of sequence" in call("POST", update, spec)[1]
    assert call("DELETE", "/certificates.lease")[0] == 204
    assert call("GET", "") == (200, "[]\n")


async def test_certificate_service_reads_whole_domains(store: ConfigStore) -> None:
    site, redirect = await store.read_domains()
    assert ip_address(site.address).is_private
    rest = {"middlewares": [], "labelled_rules": [], "state": "down"}
    assert site == Domain("a.org", site.address, 80, "", "grpc", {"a": HASH}, [], **rest)
    assert redirect == Domain("b.org", site.address, 0, "a.org", "http", {}, ["::1/128"], **rest)
    assert (await store.read_wanted()).domains == {"a.org", "b.org"}


async def test_certificate_service_reads_public_addresses(manager: Manager, store) -> None:
    label = "--label-add=swarm.public-address=203.0.113.1, 2001:DB8:0::1 typo"
    manager.docker_by_access[Access.FULL].do("node", "update", label, manager.id_by_noun["nodes"])
    await asyncio.to_thread(until, lambda: "typo" in manager.read(Access.CERTIFICATES, "/nodes"))
    states = await store.read_node_states()
    assert set(states.values()) == {NodeState.READY}
    assert (len(states), states.keys() > {"203.0.113.1", "2001:db8::1"}) == (3, True)


async def test_withdrawn_records_need_the_stored_lease(manager: Manager, store) -> None:
    assert await store.read_withdrawn() == Withdrawn()
    first = await store.write_withdrawn(Withdrawn(Lease("a"), error="No answer."))
    records = frozenset([AddressRecord("a.org", "www.a.org", "203.0.113.1", 60)])
    second = await store.write_withdrawn(Withdrawn(first.lease, records, "a", gap="b"))
    for stale in (first, Withdrawn(Lease("b"))):
        with pytest.raises(StoreError):
            await store.write_withdrawn(stale)
    assert await store.read_withdrawn() == second
    assert not (await store.read()).certificates
    assert manager.call(Access.CERTIFICATES, "DELETE", "/configs/certificates.addresses")[0] == 204


async def test_limit_of_the_authority_is_stored(store: ConfigStore) -> None:
    written = await store.write_progress(Progress("x.a.org", "ca", limit=Limit("a.org", 9.0)))
    assert (await store.read()).progress_by_domain["x.a.org"] == written
    await store.remove_progress(written)


def test_other_configs_appear_to_be_missing(manager: Manager) -> None:
    for name in (PASSWORD, "missing"):
        for method, end in (("GET", ""), ("DELETE", ""), ("POST", "/update?version=1")):
            answer = manager.call(
                Access.CERTIFICATES, method, f"/configs/{name}{end}", config(name)
            )
            assert answer == (404, f'{{"message": "config {name} not found"}}\n')


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        (config("nginx.conf"), "names that begin with"),
        (config("certificates.a", Labels={}), "with the label"),
        (config("certificates.a", 64 << 10), "up to 64 KiB"),
        (config("certificates.a", Templating={"Name": "golang"}), "no templates"),
    ],
    ids=["name", "label", "size", "template"],
)
def test_unsuitable_config_is_refused(manager: Manager, spec: Any, reason: str) -> None:
    status, text = manager.call(Access.CERTIFICATES, "POST", "/configs/create", spec)
    assert status == 403
    assert reason in text
