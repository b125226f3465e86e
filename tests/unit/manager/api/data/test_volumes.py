"""Tests that a manager removes only volumes that no service uses."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import pytest

from swarm import api
from swarm.manager import agents
from swarm.manager.agents import NodeVolumes
from swarm.manager.api.data.volumes import VolumeMethods
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Draft, Store
from swarm.model.cluster.users import name_result
from swarm.model.messages import copy_with
from tests.support.users import ROOT

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

NOTHING = cast("Any", None)
CALLER = copy_with(ROOT, method="RemoveVolumes")


class Nodes:
    """Fake nodes, of which one answers and has two volumes."""

    def __init__(self) -> None:
        self.asked: list[Mapping[str, Sequence[str]]] = []

    async def list(self) -> dict[str, api.NodeVolumesResponse]:
        found = [api.Volume(name=name, node_id="n1") for name in ("rows", "old")]
        return {"n1": api.NodeVolumesResponse(volumes=found)}

    async def remove(
        self, requests: Mapping[str, api.RemoveNodeVolumesRequest]
    ) -> Sequence[api.VolumeRemoval]:
        names = {key: [one.name for one in asked.volumes] for key, asked in requests.items()}
        self.asked.append(names)
        return [api.VolumeRemoval(name=name, node_id=key) for key in names for name in names[key]]


@pytest.fixture
def nodes() -> Nodes:
    return Nodes()


@pytest.fixture
def records() -> list[api.AuditRecord]:
    return []


@pytest.fixture
def methods(
    nodes: Nodes, records: list[api.AuditRecord], monkeypatch: pytest.MonkeyPatch
) -> VolumeMethods:
    """Return the volume API of a cluster in which a service with 0 replicas mounts "rows"."""
    store = Draft(Store())
    for key in ("n1", "n2"):
        node = api.Node(id=key, description=api.NodeDescription(hostname=f"host-{key}"))
        node.status.state = api.NODE_STATE_READY if key == "n1" else api.NODE_STATE_DOWN
        store.create(node)
    store.create(api.Dataset(id="d", node_id="n2", volumes=[{"name": "away"}]))
    store.create(api.Service(id="s", name="db", revision=1, task_revision=1))
    row = api.ServiceRevision(id="s.1", service_id="s", revision=1)
    row.spec.task.container.mounts.append(api.Mount(type=api.MOUNT_TYPE_VOLUME, source="rows"))
    store.create(row)
    manager = SimpleNamespace(store=store, read=lambda _: asyncio.sleep(0))
    forwarding = SimpleNamespace(on_leader=lambda _, request, here, _name: here(request, CALLER))
    made = VolumeMethods(cast("Any", manager), cast("Any", forwarding), cast("Any", nodes))
    monkeypatch.setattr(
        made, "commit", lambda _, _id, build: asyncio.sleep(0, records.append(build().audit))
    )
    monkeypatch.setattr(made, "read", lambda _: asyncio.sleep(0))
    return made


def request(*names: str, dangling: bool) -> api.RemoveVolumesRequest:
    places = [api.VolumePlace(name=name, node_id="n1") for name in names]
    return api.RemoveVolumesRequest(volumes=places, dangling=dangling)


async def test_volume_used_by_a_service_is_not_dangling(methods: VolumeMethods) -> None:
    answer = await methods.ListVolumes(api.ListVolumesRequest(), NOTHING)
    assert {v.name: (v.hostname, v.dangling) for v in answer.volumes} == {
        "rows": ("host-n1", False),
        "old": ("host-n1", True),
        "away": ("host-n2", False),
    }
    assert answer.missing_nodes == ["host-n2"]


async def test_prune_keeps_a_volume_that_came_into_use(
    methods: VolumeMethods, nodes: Nodes
) -> None:
    answer = await methods.RemoveVolumes(request("rows", "old", dangling=True), NOTHING)
    assert nodes.asked == [{"n1": ["old"]}]
    assert {removal.name: bool(removal.refusal) for removal in answer.removals} == {
        "rows": True,
        "old": False,
    }


async def test_one_volume_in_use_blocks_the_whole_removal(
    methods: VolumeMethods, nodes: Nodes
) -> None:
    with pytest.raises(InvalidRequest, match=r"remove rows: volume is in use - \[service db\]"):
        await methods.RemoveVolumes(request("old", "rows", dangling=False), NOTHING)
    assert nodes.asked == []


@pytest.mark.parametrize(
    ("places", "expected"),
    [
        ([{"name": "old", "node_id": "n1"}], "volume rm | succeeded | old"),
        ([{"name": "rows", "node_id": "n1"}], "volume rm | failed | rows"),
        (
            [{"name": "old", "node_id": "n1"}, {"name": "away", "node_id": "n2"}],
            "volume rm | failed | away",
        ),
        ([{"generation_id": "g", "node_id": "n2"}], "volume generation rm | failed | generation g"),
    ],
)
async def test_audit_record_says_how_a_removal_has_ended(
    methods: VolumeMethods, records: list[api.AuditRecord], places: list[Any], expected: str
) -> None:
    with suppress(InvalidRequest):
        await methods.RemoveVolumes(api.RemoveVolumesRequest(volumes=places), NOTHING)
    assert [f"{one.action} | {name_result(one)} | {one.details}" for one in records] == [expected]


async def test_volume_on_a_down_node_is_not_reported_removed(methods: VolumeMethods) -> None:
    place = api.VolumePlace(name="away", node_id="n2")
    answer = await methods.RemoveVolumes(api.RemoveVolumesRequest(volumes=[place]), NOTHING)
    assert "not removed from host-n2, because the node is down" in answer.removals[0].refusal


async def test_node_reached_late_is_not_asked_to_remove_volumes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A delayed removal is skipped, because a service may have started to use the volume."""

    class Busy:
        def addresses(self, _node_ids: object) -> dict[str, str]:
            return {"n1": "127.0.0.1:1", "n2": "127.0.0.1:1"}

        async def ask(self, addresses: Mapping[str, str], call: Any, within_s: float) -> Any:
            await asyncio.sleep(2 * within_s)
            return {key: await call(None, key) for key in addresses}

    monkeypatch.setattr(agents, "_VOLUME_TIMEOUT_S", 0.01)
    monkeypatch.setattr(agents, "VolumeNodeStub", lambda _: pytest.fail("it was asked"))
    assert await NodeVolumes(cast("Any", Busy())).remove({"n1": ["old"]}) == []
