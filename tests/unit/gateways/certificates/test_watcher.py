"""The service's own check of a domain that has failed."""

from __future__ import annotations

from types import SimpleNamespace

from aiohttp import test_utils

from swarm.gateways.certificates.orders import Progress
from swarm.gateways.certificates.server import create_app
from swarm.gateways.certificates.watcher import DomainWatcher


class Store:
    def __init__(self) -> None:
        self.written: list[Progress] = []

    async def read(self) -> SimpleNamespace:
        failed = Progress("localhost", "", retry_at=9e12, allowed_at=8e12, error="refused")
        return SimpleNamespace(progress_by_domain={"localhost": failed})

    async def read_domains(self) -> list:
        return []

    async def write_progress(self, progress: Progress) -> None:
        self.written.append(progress)


async def test_domain_that_begins_to_lead_here_is_retried_once() -> None:
    store, port = Store(), test_utils.unused_port()
    watcher = DomainWatcher(store, "ours", port)
    for thumbprint, count in [("other", 0), ("other", 0), ("ours", 1), ("other", 1), ("ours", 1)]:
        async with test_utils.TestServer(create_app(store, "", "", thumbprint), port=port):
            await watcher.check_domains()
        assert [each.retry_at for each in store.written] == count * [8e12]
