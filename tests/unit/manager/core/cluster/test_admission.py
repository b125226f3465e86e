"""Tests for accepting or rejecting Raft messages from peers."""

from swarm import api
from swarm.manager.core.cluster.admission import peer_rejection
from swarm.manager.core.store import Store
from tests.support.cores.store import create_rows


def a_store(incarnation: int) -> Store:
    rows = (
        api.Cluster(id="c", incarnation=incarnation),
        api.Member(id="1", raft_id=1, node_id="a"),
        api.Member(id="2", raft_id=2, node_id="b", removed=True),
    )
    return create_rows(Store(), *rows)


def test_members_of_this_cluster_are_accepted() -> None:
    assert not peer_rejection(a_store(5), 1, "a", 5)


def test_member_with_no_state_or_newer_state_is_accepted() -> None:
    assert not peer_rejection(a_store(5), 1, "a", 0)
    assert not peer_rejection(a_store(5), 1, "a", 6)


def test_unknown_member_is_accepted() -> None:
    assert not peer_rejection(a_store(5), 7, "z", 5)
    assert not peer_rejection(Store(), 7, "z", 5)


def test_removed_or_mismatched_member_is_rejected() -> None:
    assert peer_rejection(a_store(5), 2, "b", 5).startswith("removed:")
    assert "another node" in peer_rejection(a_store(5), 1, "b", 5)


def test_member_of_an_earlier_incarnation_is_rejected() -> None:
    """This covers members removed by a restore and members that joined after the backup."""
    for raft_id, node_id in ((1, "a"), (2, "b"), (7, "z")):
        assert peer_rejection(a_store(5), raft_id, node_id, 4).startswith("superseded:")
