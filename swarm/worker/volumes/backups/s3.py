"""Says how to reach an S3 server, and notices when it is gone.

restic would wait for such a server for a quarter of an hour.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Coroutine
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import SplitResult, urlsplit
from urllib.request import getproxies, proxy_bypass

import aiohttp

from swarm import api
from swarm.host.background import cancel_and_wait
from swarm.model.images.reference import is_loopback
from swarm.worker.volumes.outcome import StepFailed

OUTAGE_S_MAX = 20.0  # A server can restart in this time.
_PROBE_TIMEOUT_S = 10.0
_PROBE_PAUSE_S = 3.0
# A proxy answers with these codes if it wants a login, or can't reach the server.
_PROXY_FAILURES = (407, 502, 503, 504)

_T = TypeVar("_T")


def find_certificates() -> dict[str, Path]:
    """Return the sandbox's mounts for swarmd's own CAs. Each is named like its variable."""
    paths = {name: os.environ.get(name, "") for name in ("SSL_CERT_FILE", "SSL_CERT_DIR")}
    return {
        f"/.swarm/{name}": Path(path).resolve()
        for name, path in paths.items()
        if path and Path(path).exists()
    }


def proxy_environment(repository: api.Repository) -> dict[str, str]:
    """Return the variables that lead restic through swarmd's proxy. They may have a password."""
    if not (proxy := _find_proxy(_parse_location(repository))):
        return {}
    return {"HTTP_PROXY": proxy, "HTTPS_PROXY": proxy, "NO_PROXY": getproxies().get("no", "")}


def _parse_location(repository: api.Repository) -> SplitResult:
    location = repository.s3_location.removeprefix("s3:")
    url = urlsplit(location if "://" in location else f"https://{location}")
    return url._replace(netloc=url.netloc.rpartition("@")[2])


def _find_proxy(url: SplitResult) -> str:
    proxies = getproxies()
    if url.scheme not in proxies or is_loopback(url.netloc) or proxy_bypass(url.netloc):
        return ""
    # restic also understands networks in NO_PROXY, and the probe must take the same way.
    for entry in proxies.get("no", "").split(","):
        with suppress(ValueError):
            if ip_address(url.hostname or "") in ip_network(entry.strip(), strict=False):
                return ""
    proxy = proxies[url.scheme]
    return proxy if "://" in proxy else f"http://{proxy}"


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
    url = _parse_location(repository)
    server, proxy = url.netloc, _find_proxy(url)
    way = " through swarmd's proxy" if proxy else ""
    deadline = 0.0  # The first request must succeed.
    while True:
        if not (reason := await _probe(f"{url.scheme}://{server}/", proxy)):
            deadline = time.monotonic() + OUTAGE_S_MAX
        elif time.monotonic() > deadline:
            raise StepFailed(
                f"Can't reach backup target {repository.target_name} at {server}{way} "
                f"({reason}). Check that the server runs, and that the node can connect to it."
            )
        await asyncio.sleep(_PROBE_PAUSE_S)


async def _probe(url: str, proxy: str) -> str:
    """Return "" if the server gives any answer, and otherwise the reason."""
    try:
        # The request has no secret, so only restic needs to verify the server's certificate.
        async with (
            asyncio.timeout(_PROBE_TIMEOUT_S),
            aiohttp.ClientSession() as session,
            session.head(url, ssl=False, proxy=proxy or None) as answer,
        ):
            return f"status {answer.status}" if proxy and answer.status in _PROXY_FAILURES else ""
    except aiohttp.ClientHttpProxyError as error:
        return f"status {error.status}"
    except TimeoutError:
        return "no answer"
    except aiohttp.ClientConnectorError as error:
        is_refused = isinstance(error.os_error, ConnectionRefusedError)
        return "connection refused" if is_refused else error.strerror or "no connection"
    except (aiohttp.ClientError, OSError, ValueError) as error:
        return type(error).__name__
