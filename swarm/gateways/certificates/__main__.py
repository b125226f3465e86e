"""Run one replica of the certificate service. deploy/traefik.yml sets its environment."""

from __future__ import annotations

import asyncio
import ctypes
import json
import logging
import os
import secrets
import signal
import socket
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import aiodocker
import aiohttp
from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from swarm.gateways.certificates.authority import AcmeAuthority
from swarm.gateways.certificates.backends import PORT
from swarm.gateways.certificates.failover import DnsFailover
from swarm.gateways.certificates.keys import Keys
from swarm.gateways.certificates.pem import read_own
from swarm.gateways.certificates.replica import Replica
from swarm.gateways.certificates.served import Certificate
from swarm.gateways.certificates.server import create_app
from swarm.gateways.certificates.store import ConfigStore
from swarm.gateways.certificates.watcher import DomainWatcher, retry_failed, watch_records
from swarm.gateways.certificates.zones import ProviderZones

_T = TypeVar("_T")

_SECRETS = Path("/run/secrets")
_SECRET = _SECRETS / "certificates-key"
_OUTAGE_PAGE = _SECRETS / "OUTAGE_PAGE"
# Traefik waits 5 s for its configuration, and should get our error before that.
_DOCKER_TIMEOUT = aiohttp.ClientTimeout(total=4)


class _SystemClock:
    def time(self) -> float:
        return time.time()

    def monotonic(self) -> float:
        return time.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def tick_during(
        self, work: Awaitable[_T], interval_s: float, tick: Callable[[], Awaitable[object]]
    ) -> _T:
        task = asyncio.ensure_future(work)
        try:
            while not (await asyncio.wait([task], timeout=interval_s))[0]:
                await tick()
            return task.result()
        finally:
            task.cancel()


def _is_our_fault(record: logging.LogRecord) -> bool:
    """Return False for records about malformed requests, which anybody can send through Traefik."""
    return not (
        record.exc_info and isinstance(record.exc_info[1], HttpProcessingError | UnicodeError)
    )


def _read_own_certificates() -> list[Certificate]:
    found: list[Certificate] = []
    for path in sorted(_SECRETS.glob("CERTIFICATE*")):
        try:
            found += read_own(path.read_text())
        except (OSError, ValueError) as error:
            sys.exit(f"Can't use the secret {path.name} as a certificate with its key: {error}")
    return found


def _open_zones() -> ProviderZones | None:
    if not (provider := os.environ.get("DNS_PROVIDER")):
        if _may_withdraw():
            sys.exit("DNS_FAILOVER needs DNS_PROVIDER.")
        return None
    try:
        options = json.loads((_SECRETS / "DNS_CREDENTIALS").read_bytes())
    except (OSError, ValueError):
        sys.exit("DNS_PROVIDER needs the secret DNS_CREDENTIALS, with its options as JSON.")
    return ProviderZones(provider, options, _read_list("DNS_RESOLVERS"))


def _may_withdraw() -> bool:
    return os.environ.get("DNS_FAILOVER") == "true"


def _read_list(variable: str) -> list[str]:
    return os.environ.get(variable, "").replace(",", " ").split()


async def _work(
    name: str, replica: Replica, store: ConfigStore, zones: ProviderZones | None, thumbprint: str
) -> None:
    async with asyncio.TaskGroup() as tasks:
        if zones:
            # The user may have just added the provider, or corrected its credentials.
            await retry_failed(store)
            tasks.create_task(watch_records(store, zones))
        # The user may have removed the provider while a record was withdrawn, and must be told.
        zones = zones or ProviderZones("", {}, _read_list("DNS_RESOLVERS"))
        failover = DnsFailover(name, store, zones, _SystemClock(), may_withdraw=_may_withdraw())
        tasks.create_task(failover.run())
        tasks.create_task(DomainWatcher(store, thumbprint).run())
        tasks.create_task(replica.run())


async def _serve(keys: Keys, docker_host: str, directory: str, email: str) -> None:
    verify = _trust_only(os.environ.get("ACME_ROOT", ""))
    authority = AcmeAuthority(directory, email, keys.account, verify=verify)
    own, zones = _read_own_certificates(), _open_zones()
    async with aiodocker.Docker(
        docker_host, timeout=_DOCKER_TIMEOUT, api_version="v1.41"
    ) as docker:
        store = ConfigStore(docker, keys.cipher)
        trusted = _read_list("TRUSTED_PROXIES")
        page = _OUTAGE_PAGE if _OUTAGE_PAGE.exists() else None
        app = create_app(store, directory, keys.token, authority.thumbprint, own, trusted, page)
        logging.getLogger("aiohttp.server").addFilter(_is_our_fault)
        runner = web.AppRunner(app, access_log=None, auto_decompress=False)
        await runner.setup()
        await web.TCPSite(runner, port=PORT).start()
        name = f"{socket.gethostname()}-{secrets.token_hex(4)}"
        replica = Replica(name, store, authority, _SystemClock(), zones, own)
        working = asyncio.create_task(_work(name, replica, store, zones, authority.thumbprint))
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, working.cancel)
        with suppress(asyncio.CancelledError):
            await working
        await runner.cleanup()


def _trust_only(root: str) -> str | bool:
    """Return the `verify` with which `requests` trusts only these PEM certificates, if any."""
    if not root:
        return True
    # The library needs a file, but our disk is read-only. Some Pythons lack os.memfd_create.
    file = Path(f"/proc/self/fd/{ctypes.CDLL(None).memfd_create(b'root', 0)}")
    file.write_text(root)
    return str(file)


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(message)s")
    try:
        docker_host, directory = os.environ["DOCKER_HOST"], os.environ["ACME_DIRECTORY"]
        keys = Keys(_SECRET.read_bytes())
    except KeyError as error:
        sys.exit(f"The variable {error} is missing. Run `swarmctl addon enable https`.")
    except (OSError, ValueError) as error:
        sys.exit(
            f"Can't use the secret {_SECRET.name}: {error}. Create it with "
            f"`openssl rand -hex 32 | swarmctl secret create {_SECRET.name} -`."
        )
    asyncio.run(_serve(keys, docker_host, directory, os.environ.get("DOMAIN_EMAIL", "")))


if __name__ == "__main__":
    main()
