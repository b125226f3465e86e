"""`volume create` stores a definition, which mounts and listings then use."""

import random

import pytest

from swarm import api
from swarm.manager.core.controlapi.data import volumes
from swarm.manager.core.errors import InvalidRequest
from swarm.manager.core.store import Draft, Store
from swarm.manager.core.store.ids import RandomIds

IDS = RandomIds(random.Random(1).getrandbits)


@pytest.fixture
def view() -> Draft:
    draft = Draft(Store())
    wanted = api.Volume(name="data", labels={"team": "shop"}, options={"type": "nfs"})
    draft.create(volumes.create(draft, wanted, IDS, "me").changes[0].create.volume)
    return draft


@pytest.mark.parametrize(
    ("wanted", "said"),
    [
        (api.Volume(name="data"), "already exists"),
        (api.Volume(name="../up"), "volume's name"),
        (api.Volume(name="new", labels={"": "x"}), "volume labels"),
        (api.Volume(name="far", driver="rexray"), "volume-driver=rexray"),
    ],
)
def test_invalid_volume_is_refused(view: Draft, wanted: api.Volume, said: str) -> None:
    with pytest.raises(InvalidRequest, match=said):
        volumes.create(view, wanted, IDS, "me")


def test_mount_without_options_gets_those_of_its_volume(view: Draft) -> None:
    container = api.ContainerSpec()
    plain = container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data")
    own = container.mounts.add(type=api.MOUNT_TYPE_VOLUME, source="data", volume_options={"a": ""})
    volumes.apply_definitions(view, container)
    assert (dict(plain.volume_options), dict(own.volume_options)) == ({"type": "nfs"}, {"a": ""})


@pytest.mark.parametrize("node_ids", [[], ["n1", "n2"]])
def test_volume_is_listed_on_its_nodes_or_else_once(view: Draft, node_ids: list[str]) -> None:
    listed = volumes.with_definitions(view, [api.Volume(name="data", node_id=n) for n in node_ids])
    assert [volume.node_id for volume in listed] == (node_ids or [""])
    assert {volume.labels["team"] for volume in listed} == {"shop"}


def test_definition_leaves_other_mounts_unchanged(view: Draft) -> None:
    view.create(api.Volume(id="plain", name="plain", driver="local"))
    mounts = [
        api.Mount(type=api.MOUNT_TYPE_VOLUME, source="plain"),
        api.Mount(type=api.MOUNT_TYPE_VOLUME, source="data", volume_driver="rexray"),
        api.Mount(type=api.MOUNT_TYPE_BIND, source="data"),
    ]
    volumes.apply_definitions(view, container := api.ContainerSpec(mounts=mounts))
    assert list(container.mounts) == mounts


def test_number_of_definitions_is_limited(view: Draft, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volumes, "VOLUME_DEFINITIONS_MAX", 2)
    view.create(volumes.create(view, api.Volume(name="last"), IDS, "me").changes[0].create.volume)
    with pytest.raises(InvalidRequest, match="At most 2 volumes"):
        volumes.create(view, api.Volume(name="more"), IDS, "me")
