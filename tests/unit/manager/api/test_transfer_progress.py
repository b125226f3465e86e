"""A finished transfer is listed as busy or failed until its node has put the data in place."""

import asyncio
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.manager.api.transfers import TransferMethods
from tests.support.cores.data_cluster import shop


@pytest.mark.parametrize(
    ("obstacle", "activity", "error"),
    [
        (None, "", ""),
        ("", "putting the data in place", ""),
        ("no\x1broom.", "", "On b, no room. The node keeps trying."),
    ],
)
async def test_move_shows_what_its_node_still_does(obstacle, activity: str, error: str) -> None:
    async def ask_progress(_node_ids) -> dict[str, api.NodeProgressResponse]:
        pending = {} if obstacle is None else {move.next_id: obstacle}
        return {"b": api.NodeProgressResponse(pending_generations=pending)}

    cluster = shop()
    move = cluster.transfer("move")
    methods = TransferMethods.__new__(TransferMethods)
    methods.manager = SimpleNamespace(store=cluster.store)
    methods.node_volumes = SimpleNamespace(ask_progress=ask_progress)
    methods.read = lambda _: asyncio.sleep(0)
    answer = await methods.ListTransfers(api.ListTransfersRequest(with_progress=True), None)
    (view,) = answer.transfers
    assert (view.progress.activity, view.transfer.error) == (activity, error)
