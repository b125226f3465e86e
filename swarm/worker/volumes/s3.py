"""Notices when an S3 server is gone. restic would wait for it for a quarter of an hour."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Coroutine
from typing import Any, TypeVar
from urllib.parse import urlsplit

import aiohttp

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.worker.volumes.outcome import StepFailed

OUTAGE_S_MAX = 20.0  # A server can restart in this time.
_PROBE_TIMEOUT_S = 10.0
_PROBE_PAUSE_S = 3.0

_T = TypeVar("_T")


async def while_reachable(repository: api.Repository, work: Coroutine[Any, Any, _T]) -> _T:
    """Await `work`. Cancel it and raise StepFailed if the repository's server doesn't answer."""
    working, watching = asyncio.create_task(work), asyncio.create_task(_watch_server(repository))
    try:
        await asyncio.wait((working, watching), return_when=asyncio.FIRST_COMPLETED)
        if not working.done():
            watching.result()
        return working.result()
    finally:
        await cancel_and_wait(working, watching)


async def _watch_server(repository: api.Repository) -> None:
    location = repository.s3_location.removeprefix("s3:")
    url = urlsplit(location if "://" in location else f"https://{location}")
    server = url.netloc.rpartition("@")[2]
    deadline = 0.0  # The first request must succeed.
    while True:
        if not (reason := await _probe(f"{url.scheme}://{server}/")):
            deadline = time.monotonic() + OUTAGE_S_MAX
        elif time.monotonic() > deadline:
            raise StepFailed(
                f"Can't reach backup target {repository.target_name} at {server} ({reason}). "
                "Check that the server runs, and that the node can connect to it."
            )
        await asyncio.sleep(_PROBE_PAUSE_S)


async def _probe(url: str) -> str:
    """Return "" if the server gives any answer, and otherwise the reason."""
    try:
        # The request has no secret, so only restic needs to verify the server's certificate.
        async with (
            asyncio.timeout(_PROBE_TIMEOUT_S),
            aiohttp.ClientSession() as session,
            session.head(url, ssl=False),
        ):
            return ""
    except TimeoutError:
        return "no answer"
    except aiohttp.ClientConnectorError as error:
        is_refused = isinstance(error.os_error, ConnectionRefusedError)
        return "connection refused" if is_refused else error.strerror or "no connection"
    except (aiohttp.ClientError, OSError, ValueError) as error:
        return type(error).__name__
