"""Tests for abandoning a volume on a node."""

import pytest

from swarm import api
from swarm.manager.core.store import Draft, Store
from swarm.manager.core.validate import InvalidRequest, abandoned_volumes

ANONYMOUS = "3f" * 32


@pytest.fixture
def store() -> Store:
    store = Store(check_mutation=True)
    draft = Draft(store)
    for name in "ab":
        volumes = [
            api.NodeVolume(name="data"),
            api.NodeVolume(name=f"{name}-only"),
            api.NodeVolume(name=ANONYMOUS, service_id="db", slot=1),
        ]
        volumes.append(api.NodeVolume(name="spare"))
        description = api.NodeDescription(hostname=name, volumes=volumes)
        draft.create(api.Node(id=name, description=description, abandoned_volumes=["spare"]))
    store.apply(1, 1, api.LogPayload(transactions=draft.transactions()))
    return store


def abandon(store: Store, reference: str, *nodes: str, undo: bool = False) -> dict[str, list[str]]:
    """Apply an abandon request and return each node's abandoned volumes."""
    name, found = abandoned_volumes.find(store, reference, nodes)
    transaction = abandoned_volumes.abandon(store, name, found, "user", undo=undo)
    store.apply(store.applied_index + 1, 1, api.LogPayload(transactions=[transaction]))
    return {node.id: list(node.abandoned_volumes) for node in store.nodes()}


def test_volume_is_abandoned_on_all_nodes_or_on_those_named(store) -> None:
    assert abandon(store, "data", "a") == {"a": ["spare", "data"], "b": ["spare"]}
    assert abandon(store, "data") == {"a": ["spare", "data"], "b": ["spare", "data"]}
    assert abandon(store, "data", "b", undo=True) == {"a": ["spare", "data"], "b": ["spare"]}


def test_anonymous_volume_is_found_by_its_first_digits(store) -> None:
    assert abandon(store, ANONYMOUS[:12], "a") == {"a": ["spare", ANONYMOUS], "b": ["spare"]}


@pytest.mark.parametrize(
    ("reference", "nodes", "message"),
    [
        ("nope", (), "Volume nope doesn't exist on any node"),
        ("a-only", ("b",), "Volume a-only doesn't exist on b"),
        ("dat", (), "Volume dat doesn't exist on any node"),
        ("data", ("c",), "c"),
        ("spare", (), "volume spare is already abandoned"),
    ],
)
def test_unknown_volume_is_an_error(store, reference, nodes, message) -> None:
    with pytest.raises(InvalidRequest, match=message):
        abandon(store, reference, *nodes)


def test_repeated_node_and_volume_make_one_change() -> None:
    """The leader used to copy the node once for each pair, which took seconds and 800 MiB."""
    view = Draft(Store())
    description = api.NodeDescription(hostname="host", volumes=[api.NodeVolume(name="data")] * 3)
    view.create(api.Node(id="abc", description=description))
    name, found = abandoned_volumes.find(view, "data", ["abc", "abc", "ab", "host"])
    assert len(abandoned_volumes.abandon(view, name, found, "user", undo=False).changes) == 1
