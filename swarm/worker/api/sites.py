"""The gRPC service that sends requests through this node's proxy, or to one of its tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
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
    Page,
)
from swarm.worker.api.guard import Context
from swarm.worker.core.tasks.task import TaskStateMachine
from swarm.worker.runtime.driver import Runtime, RuntimeFailed
from swarm.worker.task_connection import open_socket_to_task, request_status

_GRPC_HEADERS = {"Content-Type": "application/grpc", "TE": "trailers"}
# This is a message without fields, after gRPC's flag for compression and its length.
_EMPTY_GRPC_MESSAGE = bytes(5)
_CLOSED_PORT = "no container accepts connections on its port"
_TIMED_OUT = f"the request timed out after {VISIT_TIMEOUT_S:g} s"


class SiteNode(SiteNodeServicer):
    add_to_server = add_SiteNodeServicer_to_server

    def __init__(self, runtime: Runtime, task_by_id: Mapping[str, TaskStateMachine]) -> None:
        self._runtime, self._task_by_id = runtime, task_by_id

    async def Visit(  # type: ignore[override]
        self, request: api.VisitRequest, context: Context
    ) -> api.VisitResponse:
        # Most nodes never need this large library.
        await asyncio.to_thread(import_module, "aiohttp")
        visits = (_visit(url, request.address) for url in request.urls[:DOMAINS_PER_SERVICE_MAX])
        return api.VisitResponse(answers=await asyncio.gather(*visits))

    async def VisitTask(  # type: ignore[override]
        self, request: api.VisitTaskRequest, context: Context
    ) -> api.SiteAnswer:
        task = self._task_by_id.get(request.task_id)
        if not (task and task.running):
            return api.SiteAnswer(error="its container has stopped")
        try:
            async with asyncio.timeout(VISIT_TIMEOUT_S):
                # This only describes a task that runs.
                started = await self._runtime.start(request.task_id)
                with await open_socket_to_task(started, request.port) as sock:
                    status = await request_status(sock, Page(request.host, request.path))
        except RuntimeFailed:
            return api.SiteAnswer(error=_CLOSED_PORT)
        except TimeoutError:
            return api.SiteAnswer(error=_TIMED_OUT)
        return api.SiteAnswer(status=status, error="" if status else "its container is silent")


async def _visit(url: str, address: str) -> api.SiteAnswer:
    import aiohttp

    try:
        async with asyncio.timeout(VISIT_TIMEOUT_S):
            return await _send_request(url, address)
    except TimeoutError:
        return api.SiteAnswer(url=url, error=_TIMED_OUT)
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
            return api.SiteAnswer(url=url, error=_CLOSED_PORT)
        return api.SiteAnswer(url=url, status=answer.status)
