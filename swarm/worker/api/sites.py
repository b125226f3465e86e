"""The gRPC service that sends requests through this node's proxy, as a visitor would."""

from __future__ import annotations

import asyncio
from importlib import import_module
from urllib.parse import urlsplit

from swarm import api
from swarm.api.v1.site_pb2_grpc import SiteNodeServicer, add_SiteNodeServicer_to_server
from swarm.model.limits import DOMAINS_PER_SERVICE_MAX, VISIT_TIMEOUT_S
from swarm.model.networks.networks import join_host_port
from swarm.model.services.sites import (
    GRPC_CHECK_PATH,
    NO_ROUTE_HEADER,
    OUTAGE_HEADER,
    VISIT_USER_AGENT,
)
from swarm.worker.api.guard import Context

_GRPC_HEADERS = {"Content-Type": "application/grpc", "TE": "trailers"}
# This is a message without fields, after gRPC's flag for compression and its length.
_EMPTY_GRPC_MESSAGE = bytes(5)


class SiteNode(SiteNodeServicer):
    add_to_server = add_SiteNodeServicer_to_server

    async def Visit(  # type: ignore[override]
        self, request: api.VisitRequest, context: Context
    ) -> api.VisitResponse:
        # Most nodes never need this large library.
        await asyncio.to_thread(import_module, "aiohttp")
        visits = (_visit(url, request.address) for url in request.urls[:DOMAINS_PER_SERVICE_MAX])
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
    target = parts._replace(scheme="https", netloc=join_host_port(address, 443))
    headers = {"Host": parts.netloc, "User-Agent": VISIT_USER_AGENT}
    method, body = "GET", None
    if parts.path.endswith(GRPC_CHECK_PATH):
        method, body, headers = "POST", _EMPTY_GRPC_MESSAGE, headers | _GRPC_HEADERS
    # Users choose a port's address. Binding to it keeps the request on this machine.
    # The certificate isn't checked, because it may be private or not yet issued.
    connector = aiohttp.TCPConnector(local_addr=(address, 0), ssl=False)
    async with (
        aiohttp.ClientSession(connector=connector, headers=headers) as session,
        session.request(
            method, target.geturl(), data=body, server_hostname=parts.netloc, allow_redirects=False
        ) as answer,
    ):
        if NO_ROUTE_HEADER in answer.headers:
            return api.SiteAnswer(url=url, error="the proxy lacks its route or a middleware")
        if OUTAGE_HEADER in answer.headers:
            return api.SiteAnswer(url=url, error="no container accepts connections on its port")
        return api.SiteAnswer(url=url, status=answer.status)
