"""Tests that store snapshots are consistent, complete and split into small pieces."""

import pytest

from swarm import api
from swarm.manager.core.store import Restoration, Store
from swarm.manager.core.store.objects import UnknownOperation, wrap
from swarm.manager.core.store.snapshot import FORMAT, PIECE_BYTES_MAX


def filled(count: int) -> Store:
    store = Store(check_mutation=True)
    transactions = [
        api.Transaction(
            request_id=f"r{n}",
            changes=[api.Change(create=wrap(api.Task(id=f"t{n}", service_name="x" * 500)))],
        )
        for n in range(count)
    ]
    store.apply(5, 2, api.LogPayload(proposed_at_ns=1, transactions=transactions))
    return store


def test_pieces_are_small_and_hold_everything() -> None:
    store = filled(3000)
    conf_state = api.ConfState(voters=[1, 2, 3])
    pieces = list(store.snapshot(5, 2, conf_state).pieces())
    assert len(pieces) > 5
    assert max(piece.ByteSize() for piece in pieces) <= PIECE_BYTES_MAX
    header = pieces[0].header
    assert (header.index, header.term, header.store_version) == (5, 2, 3000)
    assert header.conf_state == conf_state
    wire = [api.SnapshotPiece.FromString(piece.SerializeToString()) for piece in pieces]
    restored = Store.restore(wire, check_mutation=True)
    restored.check()
    assert restored.store_version == 3000
    assert restored.applied_index == 5
    assert restored.digest(api.TABLE_TASK) == store.digest(api.TABLE_TASK)
    assert restored.request_result("r2999") == store.request_result("r2999")
    assert len(list(restored.tasks())) == 3000


def test_snapshot_is_unaffected_by_later_changes() -> None:
    store = filled(2)
    image = store.snapshot(5, 2, api.ConfState())
    gone = api.Change(delete=api.Deletion(table=api.TABLE_TASK, id="t0"))
    store.apply(6, 2, api.LogPayload(transactions=[api.Transaction(changes=[gone])]))
    restored = Store.restore(image.pieces())
    assert [task.id for task in restored.tasks()] == ["t0", "t1"]
    assert [task.id for task in store.tasks()] == ["t1"]


def test_the_header_comes_first() -> None:
    with pytest.raises(ValueError, match="does not begin with its header"):
        Restoration().add(api.SnapshotPiece(objects=[wrap(api.Task(id="t"))]))
    with pytest.raises(ValueError, match="is empty"):
        Restoration().finish()


@pytest.mark.parametrize(
    "piece",
    [
        api.SnapshotPiece(header=api.SnapshotHeader(format=FORMAT + 1)),
        api.SnapshotPiece(header=api.SnapshotHeader(format=FORMAT, feature_level=99)),
        api.SnapshotPiece(
            header=api.SnapshotHeader(format=FORMAT),
            objects=[api.Object.FromString(b"\xf2\x7f\x00")],
        ),
    ],
)
def test_snapshot_of_a_newer_version_is_rejected(piece: api.SnapshotPiece) -> None:
    with pytest.raises(UnknownOperation, match="Upgrade swarmd on this node"):
        Restoration().add(piece)
