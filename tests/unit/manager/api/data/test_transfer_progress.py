"""A finished transfer is listed as busy or failed until its node has put the data in place."""

import asyncio
from types import SimpleNamespace

import pytest

from swarm import api
from swarm.manager.api.data.transfers import TransferMethods, to_transfer_view
from swarm.model.messages import copy_with
from swarm.model.services.containers import new_container_spec
from tests.support.cores.data_cluster import shop
from tests.support.cores.releases import with_migration


async def show_transfer(cluster, answer_by_node, ids=()) -> tuple[str, str]:
    """Return the activity and the error of the cluster's only transfer."""
    methods = TransferMethods.__new__(TransferMethods)
    methods.manager = SimpleNamespace(store=cluster.store)
    methods.node_volumes = SimpleNamespace(ask_progress=lambda _: asyncio.sleep(0, answer_by_node))
    methods.read = lambda _: asyncio.sleep(0)
    request = api.ListTransfersRequest(ids=ids, with_progress=True)
    (view,) = (await methods.ListTransfers(request, None)).transfers
    return view.progress.activity, view.transfer.error


@pytest.mark.parametrize(
    ("obstacle", "activity", "error"),
    [
        (None, "", ""),
        ("", "putting the data in place", ""),
        ("no\x1broom.", "", "On b, no room. The node keeps trying."),
    ],
)
async def test_move_shows_what_its_node_still_does(obstacle, activity: str, error: str) -> None:
    cluster = shop()
    move = cluster.transfer("move")
    pending = {} if obstacle is None else {move.next_id: obstacle}
    answers = {"b": api.NodeProgressResponse(pending_generations=pending)}
    assert await show_transfer(cluster, answers) == (activity, error)


async def test_awaited_move_isnt_done_while_its_node_is_silent() -> None:
    cluster = shop()
    ids = [cluster.transfer("move").id]
    assert await show_transfer(cluster, {"b": api.NodeProgressResponse()}, ids) == ("", "")
    assert await show_transfer(cluster, {}, ids) == ("waiting for b", "")
    cluster.lose("b")
    error = "b is down. It finishes the work when it returns."
    assert await show_transfer(cluster, {}, ids) == ("", error)
    assert await show_transfer(cluster, {}) == ("", "")


def test_one_off_container_isnt_said_to_start_elsewhere() -> None:
    cluster, spec = shop(), new_container_spec()
    (dataset,) = cluster.store.rows(api.Dataset)
    transfer = api.Transfer(dataset_id=dataset.id, node_id="a")
    user = cluster.store.service_by_name(to_transfer_view(cluster.store, transfer).services[0])
    spec.task.container.mounts.extend(cluster.store.current_spec(user.id).task.container.mounts)
    cluster.create_service("once", spec)
    cluster.obey()
    assert "once" in to_transfer_view(cluster.store, transfer).services
    cluster.lose("a")
    assert user.name in to_transfer_view(cluster.store, transfer).services
    assert "once" not in to_transfer_view(cluster.store, transfer).services


@pytest.mark.parametrize("as_job", [True, False])
def test_finished_migration_isnt_said_to_run_again(as_job: bool) -> None:
    cluster = shop()
    (dataset,) = cluster.store.rows(api.Dataset)
    move = api.Transfer(kind=api.TRANSFER_KIND_FAILOVER, dataset_id=dataset.id, node_id="a")
    user = cluster.store.service_by_name(to_transfer_view(cluster.store, move).services[0])
    _, migrate, web = with_migration("v1", as_job=as_job)
    migrate.task.container.mounts.extend(cluster.store.current_spec(user.id).task.container.mounts)
    cluster.create_service("migrate", migrate)
    cluster.create_service("web", web)
    cluster.obey()
    assert "migrate" in to_transfer_view(cluster.store, move).services
    (task,) = cluster.running(cluster.store.service_by_name("migrate").id)
    cluster.report(task, api.TASK_STATE_COMPLETE)
    assert to_transfer_view(cluster.store, move).services == ["g_db", "g_web"]
    restore = copy_with(move, kind=api.TRANSFER_KIND_RESTORE)
    assert "migrate" in to_transfer_view(cluster.store, restore).services
