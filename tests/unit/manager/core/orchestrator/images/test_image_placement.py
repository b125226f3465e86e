"""Tests for choosing the nodes that store replicas of an image."""

from __future__ import annotations

from unittest.mock import Mock

from swarm import api
from swarm.manager.core.orchestrator.images.image_placement import (
    COPIES,
    DANGLING_KEPT_NS,
    ImagePlacement,
    choose_nodes,
)
from swarm.manager.core.quarantine import Quarantine
from swarm.manager.core.store import Draft, Store, StoreChange
from swarm.manager.core.store.objects import wrap

IMAGE = "sha256:" + "a" * 64


def node(node_id: str, *digests: str) -> api.Node:
    row = api.Node(id=node_id)
    row.status.state = api.NODE_STATE_READY
    row.description.images.address = f"{node_id}:1"
    row.description.images.digests[:] = digests
    return row


def write(store: Store, *changes: api.Change) -> list[StoreChange]:
    payload = api.LogPayload(transactions=[api.Transaction(changes=changes)])
    return list(store.apply(store.store_version + 1, 1, payload).changes)


def settle(store: Store, keepers: ImagePlacement, changes: list[StoreChange]) -> list[str]:
    for change in changes:
        keepers.ingest_change(change, store, 0.0)
    draft = Draft(store)
    keepers.run_pass(Mock(draft=draft, now_ns=0))
    row = draft.image(IMAGE)
    assert row is not None
    for change in draft.changes():
        assert change.new is not None
        assert change.old is not None
        version = change.old.meta.version
        for applied in write(store, api.Change(replace=wrap(change.new), expected_version=version)):
            keepers.ingest_change(applied, store, 0.0)
    keepers.run_pass(Mock(draft=(again := Draft(store))))
    assert not again.changes(), "nothing is new, so nothing is to be done"
    return list(row.keeper_node_ids)


def test_image_replica_moves_when_its_node_dies() -> None:
    store, keepers = Store(), ImagePlacement(Quarantine())
    nodes = [node(name) for name in ("n1", "n2", "n3", "n4")]
    write(store, *(api.Change(create=wrap(row)) for row in nodes))
    image = api.Image(id=IMAGE, keeper_node_ids=["n3"])
    first = settle(store, keepers, write(store, api.Change(create=wrap(image))))
    assert first[0] == "n3"
    assert len(first) == COPIES

    gone = store.node("n3")
    assert gone is not None
    dead = api.Node()
    dead.CopyFrom(gone)
    dead.status.state = api.NODE_STATE_DOWN
    change = api.Change(replace=wrap(dead), expected_version=gone.meta.version)
    second = settle(store, keepers, write(store, change))
    assert second[0] == first[1]
    assert len(set(second)) == COPIES
    assert "n3" not in second


def test_missing_image_replica_goes_to_a_new_node() -> None:
    store, keepers = Store(), ImagePlacement(Quarantine())
    write(store, api.Change(create=wrap(node("n1"))))
    image = api.Image(id=IMAGE, keeper_node_ids=["n1"])
    assert settle(store, keepers, write(store, api.Change(create=wrap(image)))) == ["n1"]
    assert settle(store, keepers, write(store, api.Change(create=wrap(node("n2"))))) == ["n1", "n2"]


def test_node_that_has_the_image_is_preferred() -> None:
    rows = [node(f"n{number}") for number in range(9)] + [node("has", IMAGE)]
    nodes = {row.id: row for row in rows}
    assert choose_nodes(api.Image(id=IMAGE, keeper_node_ids=["n4"]), nodes) == ["n4", "has"]


def test_new_image_expires_only_old_unused_dangling_ones() -> None:
    store, keepers = Store(), ImagePlacement(Quarantine())
    revision = api.ServiceRevision(id="s.1", service_id="s", revision=1)
    revision.spec.task.container.image = f"app@{IMAGE}"
    rows = (
        api.Image(id=IMAGE, is_replaced=True),
        api.Image(id="named", names=["a:1"], is_replaced=True),
        api.Image(id="old", is_replaced=True),
        api.Image(id="never released"),
        revision,
    )
    changes = write(store, *(api.Change(create=wrap(row)) for row in rows))
    for now_ns, expired in ((DANGLING_KEPT_NS, []), (DANGLING_KEPT_NS + 1, ["old"])):
        keepers.ingest_change(changes[0], store, 0.0)
        keepers.run_pass(Mock(draft=(draft := Draft(store)), now_ns=now_ns))
        assert [change.row.id for change in draft.changes()] == expired


def test_image_remembers_its_keeper_while_no_node_is_up(cluster) -> None:
    cluster.change_node("a", lambda row: row.MergeFrom(node("a", IMAGE)))
    cluster.slow = True
    cluster.propose(lambda draft: draft.create(api.Image(id=IMAGE)))
    cluster.drop()
    cluster.say_goodbye("a")
    assert cluster.store.image(IMAGE).keeper_node_ids == ["a"]
