"""Tests that listing thousands of objects doesn't block Raft's event loop."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarm import api
from swarm.manager.api.cluster import watch
from swarm.manager.api.cluster.nodes import NodeMethods
from swarm.manager.api.cluster.watch import WatchMethods
from swarm.manager.api.services.services import ServiceMethods
from swarm.manager.api.services.tasks import TaskMethods
from swarm.manager.core.effects import Changed
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import StoreChange
from swarm.manager.core.store.task_counts import TaskCount
from swarm.manager.watches import Watches
from tests.support.cores.small_cluster import SmallCluster

TASKS = [api.Task(id=f"t{number}") for number in range(2000)]


@pytest.fixture
def manager() -> Any:
    store = SimpleNamespace(
        store_version=7,
        tasks=lambda: iter(TASKS),
        services=lambda: (),
        spec=lambda *_: None,
        service=lambda _: None,
    )
    return SimpleNamespace(store=store, watches=Watches())


async def no_read(_: object) -> None:
    pass


async def turns_of(asked: asyncio.Task[Any]) -> int:
    turns = 0
    while not asked.done():
        turns += 1
        await asyncio.sleep(0)
    return turns


async def test_task_list_yields_to_the_event_loop(
    manager: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    methods = TaskMethods(manager, *[cast("Any", None)] * 2)
    monkeypatch.setattr(methods, "read", no_read)
    asked = asyncio.create_task(methods.ListTasks(api.ListTasksRequest(), cast("Any", None)))
    assert await turns_of(asked) > 3
    assert [view.task.id for view in asked.result().tasks] == [task.id for task in TASKS]


@pytest.mark.parametrize("field", ["service_ids", "node_ids"])
async def test_repeated_filter_lists_each_task_once(
    manager: Any, monkeypatch: pytest.MonkeyPatch, field: str
) -> None:
    manager.store.tasks_of_service = manager.store.tasks_of_node = lambda _: TASKS[:2]
    methods = TaskMethods(manager, *[cast("Any", None)] * 2)
    monkeypatch.setattr(methods, "read", no_read)
    request = api.ListTasksRequest()
    getattr(request, field).extend(["a"] * 3)
    assert len((await methods.ListTasks(request, cast("Any", None))).tasks) == 2


async def test_task_list_with_large_specs_is_rejected(
    manager: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = api.ServiceSpec(aliases=["x" * 140_000])
    manager.store.spec = lambda *_: spec
    methods = TaskMethods(manager, *[cast("Any", None)] * 2)
    monkeypatch.setattr(methods, "read", no_read)
    with pytest.raises(InvalidRequest, match=r"too large \(267 MiB\)"):
        await methods.ListTasks(api.ListTasksRequest(), cast("Any", None))


async def test_service_list_yields_and_skips_removed_services(
    manager: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    services = {f"s{number}": api.Service(id=f"s{number}") for number in range(500)}
    manager.store.services = services.values
    manager.store.service = services.get
    manager.store.task_count = lambda _: TaskCount()
    manager.store.revision_row = lambda *_: None
    methods = ServiceMethods(manager, *[cast("Any", None)] * 2)
    monkeypatch.setattr(methods, "read", no_read)
    asked = asyncio.create_task(methods.ListServices(api.ListServicesRequest(), cast("Any", None)))
    await asyncio.sleep(0)
    del services["s499"]
    assert await turns_of(asked) > 3
    assert [view.service.id for view in asked.result().services] == list(services)


async def test_service_list_has_each_named_service_once(
    manager: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = SmallCluster()
    for name in ("db", "web", "other"):
        cluster.create_service(f"id-of-{name}", cluster.spec(), name=name)
    manager.store = cluster.store
    methods = ServiceMethods(manager, *[cast("Any", None)] * 2)
    monkeypatch.setattr(methods, "read", no_read)
    request = api.ListServicesRequest(references=["web", "gone", "id-of-d", "db"])
    answer = await methods.ListServices(request, cast("Any", None))
    assert [view.service.name for view in answer.services] == ["web", "db"]


async def test_node_list_yields_and_omits_images(manager: Any) -> None:
    """With 10,000 nodes of 50 images each, the response would exceed the message size limit."""
    nodes = [api.Node(id=f"n{number}") for number in range(2000)]
    for node in nodes:
        node.description.hostname = node.id
        node.description.images.digests.append("sha256:" + "0" * 64)
    manager.store.nodes = lambda: iter(nodes)
    manager.store.current_members = lambda: ()
    manager.core = SimpleNamespace(store=manager.store)
    manager.read = no_read
    methods = NodeMethods(manager, cast("Any", None))
    asked = asyncio.create_task(methods._list_nodes(api.ListNodesRequest(), "ann"))
    assert await turns_of(asked) > 3
    found = [view.node for view in asked.result().nodes]
    assert [node.description.hostname for node in found] == [node.id for node in nodes]
    assert not any(node.description.HasField("images") for node in found)
    assert all(node.description.images.digests for node in nodes)


async def test_watch_builds_its_initial_list_page_by_page(
    manager: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    made: list[object] = []
    to_object = watch.to_object
    monkeypatch.setattr(watch, "to_object", lambda row: made.append(row) or to_object(row))
    methods = WatchMethods(manager, cast("Any", None))
    monkeypatch.setattr(methods, "read", no_read)
    pages = methods.Watch(api.WatchRequest(tables=[api.TABLE_TASK]), cast("Any", None))
    page = await anext(pages)
    assert len(made) == len(page.events) < len(TASKS)
    ids = [event.object.task.id for event in page.events]
    while not page.current:
        page = await anext(pages)
        ids += [event.object.task.id for event in page.events]
        assert page.store_version == 7
    assert ids == [task.id for task in TASKS]
    manager.store.tasks = lambda: iter(())
    empty = methods.Watch(api.WatchRequest(tables=[api.TABLE_TASK]), cast("Any", None))
    assert (await anext(empty)).current


async def test_one_watch_follows_several_services(monkeypatch: pytest.MonkeyPatch) -> None:
    def write_service(name: str) -> list[api.Service | api.Task]:
        return [api.Service(id=name, name=name), api.Task(id=f"{name}1", service_id=name)]

    rows = {name: write_service(name) for name in "abc"}
    store = SimpleNamespace(
        store_version=1,
        service=lambda key: rows.get(key, [None])[0],
        tasks_of_service=lambda key: rows.get(key, [])[1:],
    )
    manager = SimpleNamespace(store=store, watches=Watches())
    methods = WatchMethods(cast("Any", manager), cast("Any", None))
    monkeypatch.setattr(methods, "read", no_read)
    tables = [api.TABLE_SERVICE, api.TABLE_TASK]
    request = api.WatchRequest(tables=tables, service_ids=["a", "c", "gone", "a"])

    def list_ids(page: api.WatchResponse) -> list[str]:
        return [one.object.service.id or one.object.task.id for one in page.events]

    pages = methods.Watch(request, cast("Any", None))
    assert list_ids(await anext(pages)) == ["a", "c", "a1", "c1"]
    changes = [StoreChange(2, api.TABLE_TASK, None, task) for _, task in rows.values()]
    manager.watches.publish(Changed(changes))
    assert list_ids(await anext(pages)) == ["a1", "c1"]
