"""The gRPC service that sends requests through this node's proxy, as a visitor would."""

from __future__ import annotations

import asyncio
from importlib import import_module
from urllib.parse import urlsplit

from swarm import api
from swarm.api.v1.site_pb2_grpc import SiteNodeServicer, add_SiteNodeServicer_to_server
from swarm.model.limits import SITES_PER_SERVICE_MAX, VISIT_TIMEOUT_S
from swarm.model.networks.networks import join_host_port
from swarm.model.traefik.domains import NO_ROUTE_HEADER, VISIT_USER_AGENT
from swarm.worker.api.guard import Context

_PORT_BY_SCHEME = {"http": 80, "https": 443}


class SiteNode(SiteNodeServicer):
    add_to_server = add_SiteNodeServicer_to_server

    async def Visit(  # type: ignore[override]
        self, request: api.VisitRequest, context: Context
    ) -> api.VisitResponse:
        # Most nodes never need this large library.
        await asyncio.to_thread(import_module, "aiohttp")
        visits = (_visit(url, request.address) for url in request.urls[:SITES_PER_SERVICE_MAX])
        return api.VisitResponse(answers=await asyncio.gather(*visits))


async def _visit(url: str, address: str) -> api.SiteAnswer:
    import aiohttp

    try:
        async with asyncio.timeout(VISIT_TIMEOUT_S):
            return await _send_request(url, address)
    except TimeoutError:
        return api.SiteAnswer(url=url, error=f"the request timed out after {VISIT_TIMEOUT_S:g} s")
    except (aiohttp.ClientError, OSError, ValueError):
        return api.SiteAnswer(url=url, error="the connection to the proxy failed")


async def _send_request(url: str, address: str) -> api.SiteAnswer:
    import aiohttp

    parts = urlsplit(url)
    target = parts._replace(netloc=join_host_port(address, _PORT_BY_SCHEME[parts.scheme]))
    headers = {"Host": parts.netloc, "User-Agent": VISIT_USER_AGENT}
    # Users choose a port's address. Binding to it keeps the request on this machine.
    # The certificate isn't checked, because it may be private or not yet issued.
    connector = aiohttp.TCPConnector(local_addr=(address, 0), ssl=False)
    server_name = parts.netloc if parts.scheme == "https" else None
    async with (
        aiohttp.ClientSession(connector=connector, headers=headers) as session,
        session.get(target.geturl(), server_hostname=server_name, allow_redirects=False) as answer,
    ):
        if NO_ROUTE_HEADER in answer.headers:
            return api.SiteAnswer(url=url, error="Traefik has no route for it")
        secure_url = parts._replace(scheme="https").geturl()
        # The proxy redirects to HTTPS by itself, so this says nothing about the application.
        if url != secure_url and answer.headers.get("Location") == secure_url:
            return await _send_request(secure_url, address)
        return api.SiteAnswer(url=url, status=answer.status)
