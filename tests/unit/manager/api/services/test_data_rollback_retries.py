"""A rollback with data takes effect once, whenever its request is repeated."""

import asyncio
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.manager.api.services.data_rollbacks import start_data_rollback
from swarm.manager.api.services.service_changes import ServiceChanges
from tests.support.cores.data_cluster import db
from tests.support.cores.shop_releases import app, shop
from tests.support.users import ROOT


@pytest.mark.parametrize("to", [0, 1])
async def test_repeated_request_keeps_the_later_writes(to: int) -> None:
    cluster = shop()
    cluster.deploy(db("g_data:/d"), app("v2"))

    async def propose(transaction: api.Transaction) -> api.Result:
        applied = cluster.apply([transaction])
        cluster.commit(cluster.handle(applied.changes))
        return applied.results[0]

    def list_snapshots(*_):
        return asyncio.sleep(0, (cluster.pools.list_snapshots("g"), []))

    manager = SimpleNamespace(store=cluster.store, read=lambda _: asyncio.sleep(0), propose=propose)
    control = ServiceChanges(manager, None, SimpleNamespace(list_snapshots=list_snapshots))
    request = api.RollbackStackRequest(name="g", to=to, with_data=True, request_id="once")

    async def ask() -> tuple[int, list[str]]:
        answer = await start_data_rollback(control, request, ROOT)
        return answer.rollback_to, [view.transfer.id for view in answer.transfers]

    first, overlapping = await asyncio.gather(ask(), ask())
    assert first[1]
    assert first == overlapping == await ask()
    cluster.pass_time(12)
    cluster.rows().append("new")
    assert await ask() == first
    cluster.pass_time(12)
    assert (cluster.rows(), cluster.store.releases_of("g")[-1].number) == (["row", "new"], 3)
