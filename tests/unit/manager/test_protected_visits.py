"""A visit learns whether a program behind a password or in a preview works."""

import asyncio
import os
from types import SimpleNamespace
from typing import Any

import grpc.aio
import pytest

from swarm import api
from swarm.manager.agents import visit_sites
from swarm.manager.core.orchestrator.health.visits import plan_visit
from swarm.model.services.sites import Visit
from swarm.worker.api.sites import SiteNode
from swarm.worker.runtime.driver import Started
from tests.support.cores.releases import FAILED, SUCCEEDED
from tests.support.cores.sites import SiteCluster, site

URL = "https://shop.example.com/"


class NodeWithClosedProxy(SiteNode):
    async def Visit(self, request: api.VisitRequest, context: Any) -> api.VisitResponse:
        return api.VisitResponse(answers=[api.SiteAnswer(url=u, status=403) for u in request.urls])


def plan(port: int = 80, check: str | None = None, **keys: Any) -> Visit:
    cluster, web = SiteCluster(), site("web", port=port, check=check)
    web.domains[0].MergeFrom(api.Domain(**keys))
    cluster.deploy(web)
    visit = plan_visit(cluster.store, cluster.row("web"))
    assert visit
    return visit


async def perform(visit: Visit, node=NodeWithClosedProxy, *, is_running=True) -> api.SiteAnswer:
    async def start(_: str) -> Started:
        return Started("c1", os.getpid(), 0)

    runtime: Any = SimpleNamespace(start=start)
    (direct,) = visit.task_visit_by_url.values()
    tasks: Any = {direct.request.task_id: SimpleNamespace(running=is_running)}
    server = grpc.aio.server()
    node(runtime, tasks).add_to_server(server)
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    agents: Any = SimpleNamespace(
        addresses=lambda node_ids: dict.fromkeys(node_ids, address),
        open_channel=lambda address, _: grpc.aio.insecure_channel(address),
    )
    await server.start()
    try:
        (answer,) = await visit_sites(agents, visit)
    finally:
        await server.stop(None)
    return answer


def answer_with(of_program: int):
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if b"Host: shop.example.com\r\n" in await reader.readuntil(b"\r\n\r\n"):
            writer.write(b"HTTP/1.1 %d Status\r\n\r\n" % of_program)
        writer.close()

    return asyncio.start_server(serve, "127.0.0.1", 0)


@pytest.mark.parametrize(("of_program", "seen"), [(200, 403), (500, 500)])
async def test_visit_reports_errors_behind_a_protection(of_program, seen):
    async with await answer_with(of_program) as program:
        visit = plan(program.sockets[0].getsockname()[1], allow=["192.0.2.7/32"])
        assert await perform(visit) == api.SiteAnswer(url=URL, status=seen)
        assert (await perform(visit, is_running=False)).error == "its container has stopped"
    assert (await perform(visit)).error == "no container accepts connections on its port"


@pytest.mark.parametrize(
    ("code", "status"), [("UNIMPLEMENTED", 403), ("DEADLINE_EXCEEDED", 0), ("UNAVAILABLE", 0)]
)
async def test_only_an_older_node_is_excused_from_asking_its_task(code, status):
    class FailingNode(NodeWithClosedProxy):
        async def VisitTask(self, request, context):
            await context.abort(grpc.StatusCode[code], "")

    assert (await perform(plan(allow=["192.0.2.7/32"]), FailingNode)).status == status


@pytest.mark.parametrize("status", [200, 500])
async def test_previews_task_gets_the_request_for_productions_domain(status):
    async with await answer_with(status) as program:
        port, cluster = program.sockets[0].getsockname()[1], SiteCluster()
        cluster.deploy(unserved_site(port=port))
        visit = plan_visit(cluster.store, cluster.row("web"))
        assert visit
        assert await perform(visit) == api.SiteAnswer(url=f"web:{port}/", status=status)


def test_preview_fails_with_its_page_if_production_has_a_middleware():
    cluster = SiteCluster()
    production = site("production")
    production.domains[0].middlewares.append("sso")
    cluster.deploy(production)
    cluster.deploy(unserved_site("answers-500"), seconds=40)
    assert cluster.row("web").site_failure.answers[0].status == 500


def unserved_site(image: str = "v1", **keys: Any) -> api.ServiceSpec:
    web = site("web", image, **keys)
    web.unserved_domains.append(web.domains.pop())
    return web


@pytest.mark.parametrize(
    ("image", "check", "reason"),
    [("v1", None, ""), ("answers-500", None, "web:80 answers 500"), ("answers-500", "off", "")],
)
def test_preview_without_a_domain_fails_with_its_page(image, check, reason):
    cluster = SiteCluster()
    cluster.deploy(unserved_site(image, check=check), seconds=40)
    result = cluster.check().result
    assert (result.state, result.reason) == (FAILED if reason else SUCCEEDED, reason)


@pytest.mark.parametrize(
    ("keys", "paths"),
    [
        ({}, ["/"]),
        ({"check": "/healthz"}, ["/healthz"]),
        ({"path": "/api"}, ["/api"]),
        ({"path": "/api", "strip_path": True}, ["/"]),
        ({"protocol": api.DOMAIN_PROTOCOL_GRPC}, []),
        ({"middlewares": ["sso"]}, ["/"]),
    ],
)
def test_task_gets_the_request_that_the_proxy_would_send(keys, paths):
    visits = plan(allow=["192.0.2.7/32"], **keys).task_visit_by_url
    assert [one.request.path for one in visits.values()] == paths


def test_open_site_is_asked_only_through_the_proxy():
    assert not plan().task_visit_by_url
